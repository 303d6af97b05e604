"""The standard gRPC health service, matching grpc-go's behaviour.

The only service that it reports on is the server as a whole, whose name is the empty string.
"""

import trio

from etcdpb import health_pb2
from rusd.rpc.grpc import Call, Code, Registry, Requests, Responses, StatusError

_SERVING = health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.SERVING)
_SERVICE_UNKNOWN = health_pb2.HealthCheckResponse(status=health_pb2.HealthCheckResponse.SERVICE_UNKNOWN)


class HealthService:
    """grpc.health.v1.Health.

    It always answers SERVING, because a server that is not ready doesn't answer.
    """

    def register(self, registry: Registry) -> None:
        """Add the service's methods to ``registry``."""
        registry.inline("/grpc.health.v1.Health/Check", health_pb2.HealthCheckRequest, self.check)
        registry.inline("/grpc.health.v1.Health/List", health_pb2.HealthListRequest, self.list)
        registry.stream(
            "/grpc.health.v1.Health/Watch",
            health_pb2.HealthCheckRequest,
            self.watch,
            single_request=True,
            open_ended=True,
        )

    def check(self, _call: Call, request: health_pb2.HealthCheckRequest) -> bytes:
        """Return the serving status of one service."""
        if request.service:
            raise StatusError(Code.NOT_FOUND, "unknown service")
        return _SERVING.SerializeToString()

    def list(self, _call: Call, _request: health_pb2.HealthListRequest) -> bytes:
        """Return the serving status of all services."""
        return health_pb2.HealthListResponse(statuses={"": _SERVING}).SerializeToString()

    async def watch(self, _call: Call, requests: Requests, responses: Responses) -> None:
        """Stream the serving status of one service.  It never changes, so only one message is sent."""
        request = await requests.receive()
        response = _SERVICE_UNKNOWN if request.service else _SERVING
        await responses.send(response.SerializeToString())
        await trio.sleep_forever()
