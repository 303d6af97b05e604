"""rusd's queries of descriptors work with any protobuf release."""

from etcdpb import rpc_pb2
from etcdpb.reflection import is_repeated, message_class


def test_a_method_leads_to_the_classes_of_its_messages() -> None:
    put = rpc_pb2.DESCRIPTOR.services_by_name["KV"].methods_by_name["Put"]
    assert message_class(put.input_type) is rpc_pb2.PutRequest
    assert message_class(put.output_type) is rpc_pb2.PutResponse


def test_only_lists_are_repeated() -> None:
    assert [field.name for field in rpc_pb2.RangeResponse.DESCRIPTOR.fields if is_repeated(field)] == ["kvs"]
