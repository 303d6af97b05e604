"""Mutual TLS and access control: certificates, users, and client authentication.

With TLS, members verify the certificates of clients and peers, and clients verify the members' certificates.
With access control, each workload has its own user, whose role permits only what the workload needs.
"""

from collections.abc import Iterable
from pathlib import Path

import attrs
import trio
from google.protobuf.message import Message

from etcdpb import auth_pb2, rpc_pb2
from rusd.base.logs import make_logger
from rusd.environment import Environment
from rusd.rpc.net.certificates import TlsSettings
from rusd.rpc.net.tls import TlsDialer
from rusd.testing.certificates import Authority, Issued

from ..clients.client import CallError, Client, Credentials, Silence
from ..model import WHOLE, prefix_end

ROOT = "root"
PASSWORD = "chaos"
TOKEN_SECONDS = 5
"""How long an unused auth token stays valid.  It is short, so clients often have to log in again."""

MEMBER = "member"
"""The name of the valid member certificate."""
UNKNOWN_CA, EXPIRED, OTHER_ADDRESS = "unknown CA", "expired", "other address"
WRONG_CERTIFICATES = (UNKNOWN_CA, EXPIRED, OTHER_ADDRESS)
"""Certificates that the members must reject.  Their names say what is wrong with them."""

AGAIN_SECONDS = 0.2
_HOST = "127.0.0.1"


@attrs.frozen
class Right:
    """Permission to read all keys that begin with ``prefix``, and to change them if ``write`` is true."""

    prefix: str = ""
    write: bool = True

    def to_message(self) -> auth_pb2.Permission:
        """Convert this permission to etcd's protobuf message."""
        return auth_pb2.Permission(
            permType=auth_pb2.Permission.READWRITE if self.write else auth_pb2.Permission.READ,
            key=(self.prefix or WHOLE).encode(),
            range_end=(prefix_end(self.prefix) if self.prefix else WHOLE).encode(),
        )


@attrs.frozen
class User:
    """A user with a role of the same name."""

    name: str
    rights: tuple[Right, ...]


class Certificates:
    """The certificates for a cluster and its clients, stored in ``folder``."""

    def __init__(self, folder: Path, environment: Environment) -> None:
        folder = folder.resolve()  # so that programs in another working directory can use it
        folder.mkdir(parents=True, exist_ok=True)
        self._environment = environment
        self._authority = Authority(folder)
        self._users: dict[str, Issued] = {}
        self._dialers: dict[str, TlsDialer] = {}
        self._members = {
            MEMBER: self._authority.issue(MEMBER, hosts=[_HOST]),
            UNKNOWN_CA: Authority(folder, "unknown-ca").issue(MEMBER, hosts=[_HOST], file="unknown"),
            EXPIRED: self._authority.issue(MEMBER, hosts=[_HOST], days=(-2, -1), file="expired"),
            OTHER_ADDRESS: self._authority.issue(MEMBER, hosts=["192.0.2.1"], file="other-address"),
        }

    def flags(self, name: str) -> list[str]:
        """Return the flags for a member that uses the certificate ``name``."""
        issued, ca = self._members[name], self._authority.cert
        return [
            f"--cert-file={issued.cert}",
            f"--key-file={issued.key}",
            f"--trusted-ca-file={ca}",
            "--client-cert-auth",
            f"--peer-cert-file={issued.cert}",
            f"--peer-key-file={issued.key}",
            f"--peer-trusted-ca-file={ca}",
            "--peer-client-cert-auth",
        ]

    def dialer(self, user: str) -> TlsDialer:
        """Return a TLS dialer that presents ``user``'s client certificate."""
        if user not in self._dialers:
            issued = self._of(user)
            settings = TlsSettings(
                cert_file=str(issued.cert),
                key_file=str(issued.key),
                trusted_ca_file=str(self._authority.cert),
            )
            log = make_logger(Silence(), self._environment.clock)
            self._dialers[user] = TlsDialer(settings, self._environment, log)
        return self._dialers[user]

    def variables(self, user: str) -> dict[str, str]:
        """Return environment variables that tell etcdctl to use ``user``'s certificate."""
        issued = self._of(user)
        return {
            "ETCDCTL_CACERT": str(self._authority.cert),
            "ETCDCTL_CERT": str(issued.cert),
            "ETCDCTL_KEY": str(issued.key),
        }

    def _of(self, user: str) -> Issued:
        if user not in self._users:
            self._users[user] = self._authority.issue(user, hosts=())
        return self._users[user]


class Security:
    """A cluster's TLS and access control settings.

    TLS is used if ``certificates`` is given, and access control if ``has_users`` is true.  Access control
    takes effect only after :meth:`enable`, because a new cluster has no users.
    """

    def __init__(self, certificates: Certificates | None = None, *, has_users: bool = False) -> None:
        self.certificates = certificates
        self.has_users = has_users
        self._enabled = False

    @property
    def scheme(self) -> str:
        """The scheme of all URLs."""
        return "http" if self.certificates is None else "https"

    def flags(self, certificate: str) -> list[str]:
        """Return the flags for a member that uses ``certificate``."""
        flags = [] if self.certificates is None else self.certificates.flags(certificate)
        if self.has_users:
            # Comparing a password takes 50 ms of CPU time by default, and clients log in all the time.
            flags += ["--bcrypt-cost=4", f"--auth-token-ttl={TOKEN_SECONDS}"]
        return flags

    def credentials(self, user: str = ROOT, *, by_certificate: bool = False) -> Credentials:
        """Return ``user``'s credentials: a password, or only a certificate if ``by_certificate``.

        ``by_certificate`` has no effect without TLS.
        """
        dialer = None if self.certificates is None else self.certificates.dialer(user)
        if not self._enabled or (by_certificate and dialer is not None):
            return Credentials(dialer)
        return Credentials(dialer, user, PASSWORD)

    def variables(self, user: str) -> dict[str, str]:
        """Return environment variables that tell etcdctl how to log in as ``user``."""
        variables = {} if self.certificates is None else self.certificates.variables(user)
        if self._enabled:
            variables["ETCDCTL_USER"] = f"{user}:{PASSWORD}"
        return variables

    async def enable(self, client: Client, users: Iterable[User]) -> None:
        """Create ``users`` and the root user, enable access control, and wait for that to complete."""
        for user in (User(ROOT, ()), *users):
            await _insist(client, "UserAdd", rpc_pb2.AuthUserAddRequest(name=user.name, password=PASSWORD))
            await _insist(client, "RoleAdd", rpc_pb2.AuthRoleAddRequest(name=user.name))
            for right in user.rights:
                grant = rpc_pb2.AuthRoleGrantPermissionRequest(name=user.name, perm=right.to_message())
                await _insist(client, "RoleGrantPermission", grant)
            role = rpc_pb2.AuthUserGrantRoleRequest(user=user.name, role=user.name)
            await _insist(client, "UserGrantRole", role)
        await _insist(client, "AuthEnable", rpc_pb2.AuthEnableRequest())
        self._enabled = True


async def _insist(client: Client, method: str, request: Message) -> None:
    """Retry an Auth method until it succeeds or reports that the change was already made."""
    while True:
        try:
            # All Auth responses start with the same field, which is the only one needed here.
            await client.call(f"/etcdserverpb.Auth/{method}", request, rpc_pb2.AuthEnableResponse)
        except CallError as error:
            if "already exists" in str(error):
                return
            await trio.sleep(AGAIN_SECONDS)
        else:
            return
