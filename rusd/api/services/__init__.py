"""etcd's gRPC services, one module each, plus shared helpers.

* ``context``: the components that all services share, and helpers for writes and reads
* ``errors``, ``validate``, ``quota``: validating requests before they reach the log, and etcd's error
  messages
* ``access``, ``login_checks``, ``catching_up``: identifying the caller, and catching up before permissions
  are checked
* ``header``, ``encoding``, ``long_message``: response encoding
* ``remote``: requests that another member must handle, usually the leader
* ``kv``, ``watch``, ``lease``, ``cluster``, ``maintenance``, ``auth``, ``health``: the services
* ``lease_renewals``, ``request_batches``: renewing leases, and forwarding a stream's renewals together
* ``reconfiguration``, ``member_changes``, ``votes``: validating and applying membership changes
* ``lock``, ``election``: services on top of KV; ``recipes`` and ``abandoned_keys`` are shared by both
"""

from rusd.api.services.assembly import Services
from rusd.api.services.context import Context, Limits
from rusd.api.services.header import HeaderWriter
from rusd.api.services.quota import Quota

__all__ = ["Context", "HeaderWriter", "Limits", "Quota", "Services"]
