"""Addresses equal those of `ipfs-unixfs-importer` 17.1.1 with the profile ``unixfs-v1-2025``.
`tests/clients/check_addresses.py` compares many more, and needs npm."""

from __future__ import annotations

import pytest

from agentbus.content._cid import RAW, cid_of
from agentbus.content._dag_pb import DagLink
from agentbus.content._file_dag import CHUNK, FileBuilder, ignore
from agentbus.content._folder_dag import build_folder, build_symlink

EMPTY = DagLink("", 0, cid_of(RAW, b""))


@pytest.mark.parametrize(
    ("size", "cid", "blocks"),
    [
        (0, "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku", 0),
        (1, "bafkreidogqfzz75tpkmjzjke425xqcrmpcib2p5tg44hnbirumdbpl5adu", 1),
        (CHUNK - 1, "bafkreigkp3imjkhgps64iyoezmgsq3jpvo6z6dcbu72cwzs7olv2vcxmky", 1048575),
        (CHUNK, "bafkreibq4fevl27rgurgnxbp7adh42aqiyd6ouflxhj3gzmcxcxzbh6lla", 1048576),
        (CHUNK + 1, "bafybeihd4yzq7n5umhjngdum4r6k2to7egxfkf2jz6thvwzf6djus22cmq", 1048681),
        (2 * CHUNK, "bafybeiam7fzx7ebtpwnfqb4tfhcthbgihdavyir433y6dd5jjy37dftd4e", 2097261),
        (3 * CHUNK + 5, "bafybeiayxwb54rnxpofwvtqrlwuuy45oxvliezr7ryekoimjfagbs6p5gi", 3145938),
    ],
)
def test_files_have_the_addresses_of_ipfs(size: int, cid: str, blocks: int) -> None:
    builder = FileBuilder()
    builder.add(bytes(size))
    link = builder.finish()
    assert (str(link.cid), link.size, builder.size) == (cid, blocks, size)


def test_a_file_of_1025_pieces_has_the_address_of_ipfs() -> None:
    builder = FileBuilder()
    piece = cid_of(RAW, bytes(CHUNK))
    for _ in range(1025):
        builder.add_leaf(piece, CHUNK)
    link = builder.finish()
    assert str(link.cid) == "bafybeigt7wofv4vnxbg3titijasuw4ptg5kfztec4smsk7opdt7z6djoxq"
    assert link.size == 1074841783


def folder(*names: str) -> tuple[str, int]:
    link = build_folder([EMPTY._replace(name=name) for name in names], ignore)
    return str(link.cid), link.size


def test_folders_have_the_addresses_of_ipfs() -> None:
    assert folder() == ("bafybeiczsscdsbs7ffqz55asqdf3smv6klcw3gofszvwlyarci47bgf354", 4)
    texts = ["photo", "Übung", "U\u0308bung", "файл", "文件", "👩‍🚀"]
    links = [DagLink(text, len(text.encode()), cid_of(RAW, text.encode())) for text in texts]
    link = build_folder(links, ignore)
    assert (str(link.cid), link.size) == ("bafybeiauqa3c6zhllxeak7hbdwurgetdw734bqhhhseb7mjrngnmw75ioy", 354)
    assert build_folder(reversed(links), ignore) == link


def test_folders_are_sharded_above_256_kib_as_in_ipfs() -> None:
    names = [f"{number:06}" for number in range(1, 5242)]
    flat, sharded = folder("000000" + "x" * 40, *names), folder("000000" + "x" * 41, *names)
    assert flat == ("bafybeigczxfdw5by4o4nda57iqd7y7xnjh37ktpmhq4wmqr2har53fftvy", 262144)
    assert sharded == ("bafybeihc3323ojj2axucu6sge535g3ibb5qz3df7gwg3lmtfvir2wy736i", 310162)


def test_symlinks_have_the_addresses_of_ipfs() -> None:
    link = build_folder([build_symlink("../Übung", ignore)._replace(name="l")], ignore)
    assert (str(link.cid), link.size) == ("bafybeigwcwmnnpgrd6gz25o2x7ky74rzkbpytkf5gvilf3qt4y5nlv2jjq", 64)
