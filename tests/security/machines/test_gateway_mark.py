"""Only the operator can mark an enrolment as a gateway, and the mark survives renewals."""

import time
from dataclasses import replace

import pytest

from agentbus.errors import ConfigurationError, Refused
from agentbus.security import Credentials, KeyPair
from agentbus.security._enrolment_model import GATEWAY_MARK
from agentbus.security._enrolment_renewal import NewcomerEvidence, _wish, join
from agentbus.security.enroller._codec import EnrolmentGrant, encode_request
from agentbus.security.enroller._model import RENEWAL
from agentbus.security.enroller._one_time_tokens import make_token, read_token
from agentbus.security.realm import Wanted
from agentbus.security.realm._identity_issuer import wanted_for
from agentbus.security.realm._operator_folder import join_key
from harness.machine_fleet import now
from tests.cli.commands import agentbus


@pytest.mark.slow
async def test_mark_from_the_operator_survives_a_renewal_with_a_new_key(fleet, tmp_path):
    await fleet.admitted("first")
    for command in (
        "identity enroll a.id --realm-dir realm --node a --gateway",
        "realm token realm b.token --node b --gateway",
        "identity enroll b.id --joiner realm/joiner.id --token b.token",
    ):
        ended = await agentbus(*command.split(), cwd=tmp_path)
        assert ended.status == 0, ended.err
    for file in ("a.id", "b.id"):
        enrolled = (await fleet.renew(Credentials.load(tmp_path / file), fresh=KeyPair.create())).enrolled
        assert (enrolled.gateway, enrolled.jobs) == (True, ())


@pytest.mark.slow
async def test_member_cannot_mark_itself(fleet, tmp_path):
    held = await fleet.admitted("web")
    assert not held.enrolled.gateway
    wanted = replace(wanted_for(held.pair.key, held.enrolled), gateway=True)
    make_token(fleet.realm, tmp_path / "token", node="web", role="agent", names=(), until_s=now() + 600)
    await fleet.share()
    async with fleet.joiner() as node:
        renewal = encode_request(_wish(wanted, "plant", now(), 0, ""), held.pair, RENEWAL, held.enrolment)
        with pytest.raises(Refused, match="not enrolled as a gateway"):
            await node.request(renewal, EnrolmentGrant)
        for evidence, reason in (
            (NewcomerEvidence(join_token=fleet.token()), "only the operator"),
            (NewcomerEvidence(join_key=join_key(fleet.realm.enroller)), "only the operator"),
            (NewcomerEvidence(token=read_token(tmp_path / "token")[0]), "the token is for"),
        ):
            with pytest.raises(Refused, match=reason):
                await join(node, Credentials.load(fleet.realm.joiner), held.pair, wanted, evidence, time.time())


def test_mark_cannot_be_requested_as_a_job():
    with pytest.raises(ConfigurationError, match="reserved"):
        Wanted(key=bytes(32), node="web", role="agent", jobs=(GATEWAY_MARK,))
