"""An operator's commands for a cluster of server processes."""

from google.protobuf.message import Message

from etcdpb import rpc_pb2
from rusd.testing.ports import free_ports
from tests.support.client import Answer, Client
from tests.support.members import Members
from tests.support.processes import Server
from tests.support.waiting import eventually


def call(server: Server, method: str, request: Message) -> Answer:
    with Client(server.target) as client:
        return client.call(method, request)


def status(server: Server) -> rpc_pb2.StatusResponse:
    answer: rpc_pb2.StatusResponse = call(server, "Maintenance/Status", rpc_pb2.StatusRequest()).message
    return answer


def has_logged(server: Server, text: str) -> bool:
    return text in server.log_path.read_text()


def make_leader(members: Members, name: str) -> None:
    wanted = status(members[name]).header.member_id

    def leads() -> bool:
        running = [server for server in members.servers.values() if server.running]
        for server in running:
            call(server, "Maintenance/MoveLeader", rpc_pb2.MoveLeaderRequest(targetID=wanted))
        return all(status(server).leader == wanted for server in running)

    eventually(leads, f"{name} leads")


class Operator:
    """Changes the membership of ``members``.  Like a script, it retries each command until it succeeds."""

    def __init__(self, members: Members) -> None:
        self._members = members
        self._ids: dict[str, int] = {}
        self._learners: set[str] = set()

    def add(self, name: str, *, learner: bool = False) -> None:
        url = f"http://127.0.0.1:{free_ports(1)[0]}"
        answer = self._ask("Cluster/MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=[url], isLearner=learner))
        self._ids[name] = answer.member.ID
        self._learners |= {name} if learner else set()
        self._members.peer_urls[name] = url
        self._members.flags.append("--initial-cluster-state=existing")  # members with data ignore it

    def promote(self, name: str) -> None:
        self._ask("Cluster/MemberPromote", rpc_pb2.MemberPromoteRequest(ID=self._ids[name]))
        self._learners.remove(name)

    def remove(self, name: str) -> None:
        identity = self._id_of(name)
        del self._members.peer_urls[name]
        self._ask("Cluster/MemberRemove", rpc_pb2.MemberRemoveRequest(ID=identity))

    def serves(self, seconds: float) -> bool:
        """Return whether some voter accepts a write within ``seconds``."""
        try:
            self._ask("KV/Put", rpc_pb2.PutRequest(key=b"serves"), seconds, call_seconds=1)
        except AssertionError:
            return False
        return True

    def _id_of(self, name: str) -> int:
        members = self._ask("Cluster/MemberList", rpc_pb2.MemberListRequest(linearizable=True)).members
        return next(each.ID for each in members if self._members.peer_urls[name] in each.peerURLs)

    def _ask(self, method: str, request, seconds: float = 60, call_seconds: float = 10):
        answers = []

        def succeeds() -> bool:
            for name, server in self._members.servers.items():
                if server.running and name in self._members.peer_urls and name not in self._learners:
                    with Client(server.target, wait=False) as client:
                        answers.append(client.call(method, request, timeout=call_seconds))
                    if answers[-1].ok:
                        return True
            return False

        eventually(succeeds, method, seconds)
        return answers[-1].message
