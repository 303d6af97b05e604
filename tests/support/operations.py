"""Shorthands for the operations of a transaction."""

from etcdpb.rpc_pb2 import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest


def put(key: bytes, **more: object) -> RequestOp:
    return RequestOp(request_put=PutRequest(key=key, **more))  # type: ignore[arg-type]


def get(key: bytes, end: bytes = b"", **more: object) -> RequestOp:
    return RequestOp(request_range=RangeRequest(key=key, range_end=end, **more))  # type: ignore[arg-type]


def delete(key: bytes, end: bytes = b"") -> RequestOp:
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=end))


def nested(*success: RequestOp, failure: tuple[RequestOp, ...] = ()) -> RequestOp:
    return RequestOp(request_txn=TxnRequest(success=success, failure=failure))
