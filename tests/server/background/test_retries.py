"""A background task whose proposal is refused keeps the server running, and tries again."""

import trio

from etcdpb.rpc_pb2 import AlarmRequest, DowngradeInfo, HashKVResponse, MemberAddRequest
from etcdpb.rusd_pb2 import ClusterVersion
from rusd.member.replica import TooManyRequestsError
from rusd.server.background.cluster_version import INTERVAL_SECONDS
from rusd.store.state import RequestKind
from tests.support.cluster import running_cluster


def refuse_next(replica, method="propose"):
    """Make the next two calls of ``method`` fail.  Return the errors that have not been raised yet."""
    original, errors = getattr(replica, method), [TooManyRequestsError(), TooManyRequestsError()]

    def refusing(*arguments, **options):
        if errors:
            raise errors.pop()
        return original(*arguments, **options)

    setattr(replica, method, refusing)
    return errors


async def test_the_cluster_version_is_raised_and_a_finished_downgrade_is_ended(autojump_clock):
    async with running_cluster("a", heartbeat_interval=1000, election_timeout=10_000) as cluster:
        replica, state = cluster["a"].replica, cluster["a"].state
        await replica.propose_and_wait(RequestKind.CLUSTER_VERSION, ClusterVersion(version="3.6.0"))
        errors = refuse_next(replica)
        await cluster.until(lambda: state.cluster_version == "3.7.0")
        assert not errors

        await replica.propose_and_wait(
            RequestKind.DOWNGRADE, DowngradeInfo(enabled=True, targetVersion="3.5.0")
        )
        await trio.sleep(2 * INTERVAL_SECONDS)
        assert (state.cluster_version, state.downgrade_target) == ("3.7.0", "3.5.0")  # an invalid target

        await replica.propose_and_wait(
            RequestKind.DOWNGRADE, DowngradeInfo(enabled=True, targetVersion="3.7.0")
        )
        errors = refuse_next(replica)
        await cluster.until(lambda: not state.downgrade_target)
        assert not errors


async def test_a_new_member_gets_its_vote_and_a_corrupt_one_an_alarm(autojump_clock):
    async with running_cluster("a", corrupt_check_time=1.0) as cluster:
        leader, new = cluster["a"], cluster.add_machine("b")
        await leader.call("Cluster/MemberAdd", MemberAddRequest(peerURLs=[new.peer_url]))
        errors = refuse_next(leader.replica, "change_configuration")
        await cluster.join("b")
        await cluster.until(lambda: new.id in leader.replica.configuration.voters)
        assert not errors

        async def respond_from_the_future(*_):
            return HashKVResponse(header={"revision": 99}).SerializeToString()

        leader.components.replication.network.call = respond_from_the_future
        errors = refuse_next(leader.replica)
        await trio.sleep(3.5)
        assert not errors
        alarms = (await leader.call("Maintenance/Alarm", AlarmRequest())).alarms
        assert [alarm.memberID for alarm in alarms] == [new.id]
