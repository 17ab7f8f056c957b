# pragma version 0.4.3
# pragma evm-version shanghai
"""
@title One-way payment channels
@notice A buyer locks coins for one seller, and signs running totals off the chain. This contract is not audited.
"""

event Opened:
    buyer: indexed(address)
    name: bytes32

struct Tab:
    buyer: address
    seller: address
    amount: uint256
    collected: uint256
    expiry: uint256

# A tab is never deleted. If its name could be used again, its old totals would become valid again.
tabs: public(HashMap[bytes32, Tab])
first_block: public(uint256)


@deploy
def __init__():
    self.first_block = block.number


@external
@payable
def open(id: bytes32, seller: address, lasts: uint64):
    # The name includes the buyer, so a stranger who sees the id cannot take the name first.
    name: bytes32 = keccak256(abi_encode(msg.sender, id))
    assert self.tabs[name].buyer == empty(address), "this tab exists"
    assert seller != empty(address) and msg.value > 0, "a tab needs a seller and coins"
    self.tabs[name].buyer = msg.sender
    self.tabs[name].seller = seller
    self.tabs[name].amount = msg.value
    self.tabs[name].expiry = block.timestamp + convert(lasts, uint256)
    log Opened(buyer=msg.sender, name=name)


@external
def collect(name: bytes32, total: uint256, v: uint8, r: bytes32, s: bytes32):
    tab: Tab = self.tabs[name]
    assert msg.sender == tab.seller, "only the seller may collect"
    assert tab.collected < total and total <= tab.amount, "this total cannot be collected"
    # EIP-191, version 0. The signature is valid for one contract, one chain and one tab.
    digest: bytes32 = keccak256(concat(x"1900", convert(self, bytes20), abi_encode(chain.id, name, total)))
    assert ecrecover(digest, v, r, s) == tab.buyer, "the buyer has not signed this total"
    self.tabs[name].collected = total
    raw_call(tab.seller, b"", value=total - tab.collected)


@external
def release(name: bytes32):
    # This is separate from `collect`, so that a buyer that rejects coins cannot block the seller's payment.
    tab: Tab = self.tabs[name]
    assert msg.sender == tab.seller or (msg.sender == tab.buyer and block.timestamp >= tab.expiry), "only the seller may release a tab before its expiry"
    assert tab.collected < tab.amount, "nothing is left"
    self.tabs[name].amount = tab.collected
    raw_call(tab.buyer, b"", value=tab.amount - tab.collected)
