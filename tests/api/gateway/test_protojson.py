"""JSON requests are read and refused as in etcd.  tests/differential asks etcd itself."""

import pytest

from etcdpb.rpc_pb2 import AuthUserAddRequest, MemberAddRequest, PutRequest, RangeRequest, TxnRequest
from etcdpb.rpc_pb2 import MemberRemoveRequest as RemoveRequest
from rusd.api.gateway.protojson import MAX_DEPTH, JsonError, JsonReader, has_more_values

READ = {
    b' \n{"k\\u0065y":"aw==","x":[{}],"value":null,"prevKv":true}\xff': PutRequest(key=b"k", prev_kv=True),
    b'{"key":"YQ","value":"+/8","ignore_value":false}': PutRequest(key=b"a", value=b"\xfb\xff"),
    b'{"key":"_w","value":"-w=="}': PutRequest(key=b"\xff", value=b"\xfb"),
    rb'{"key":"YWJj\r\nYQ==\r\n","value":"YWJj\nYQ"}': PutRequest(key=b"abca", value=b"abca"),
    b'{"limit":1e2,"revision":"100e-2"}': RangeRequest(limit=100, revision=1),
    b'{"limit":9007199254740993.0,"revision":"1 2"}': RangeRequest(limit=2**53 + 1, revision=1),
    b'{"limit":"-9223372036854775808"}': RangeRequest(limit=-(2**63)),
    b'{"sort_order":"DESCEND","sort_target":2147483647}': RangeRequest(sort_order=2, sort_target=2**31 - 1),
    b'{"sort_order":"NOSUCH","sort_target":-2147483648}': RangeRequest(sort_target=-(2**31)),
    b'{"ID":18446744073709551615}': RemoveRequest(ID=2**64 - 1),
    b'{"ID":0}': RemoveRequest(),
    '{"name":"é","options":{}}'.encode(): AuthUserAddRequest(name="é", options={}),
    b'{"peerURLs":["a",""]}': MemberAddRequest(peerURLs=["a", ""]),
    b'{"y":[],"x":%s}' % (b"[" * (MAX_DEPTH - 1) + b"]" * (MAX_DEPTH - 1)): PutRequest(),
    b'{"x":["%s"%s]}' % (b"[" * MAX_DEPTH, b",{}" * MAX_DEPTH): PutRequest(),
    b"{}]" + b"[" * 2 * MAX_DEPTH: PutRequest(),
}  # fmt: skip

INVALID_VALUES = [
    (PutRequest, "bytes", "key", '1 { "a" "!!" "YQ=" "YWJj====" "_+8=" "-/8=" "é" "aw==\\n"'),
    (PutRequest, "int64", "lease", 'true [ 1e-1 1e999 1e99999999999999999999 9223372036854775808'),
    (PutRequest, "int64", "lease", '-9223372036854775809 1.00000000000000000001 "+1" "01" "1x" "1\\n"'),
    (PutRequest, "bool", "prevKv", '1 "true"'),
    (RangeRequest, "enum", "sortOrder", "2147483648 -2147483649"),
    (RemoveRequest, "uint64", "ID", "-1 18446744073709551616"),
    (AuthUserAddRequest, "string", "name", '1 "\\ud800"'),
]  # fmt: skip

REFUSED = {
    b"{": "unexpected EOF",
    b'"a': "unexpected EOF",
    b"}": "invalid character '}' looking for beginning of value",
    b"\xef\xbb\xbf{}": "invalid character 'ï' looking for beginning of value",
    b'{"x":NaN}': "invalid character 'N' looking for beginning of value",
    b"{'x':1}": r"invalid character '\'' looking for beginning of object key string",
    b'{"x":1, }': "invalid character '}' looking for beginning of object key string",
    b'{"x":[1,]}': "invalid character ']' looking for beginning of value",
    b'{"x" 5}': "invalid character '5' after object key",
    b'{"x":[[]],"[":1 2}': "invalid character '2' after object key:value pair",
    b'{"x":[{"y":{}} 2]}': "invalid character '2' after array element",
    b'{"x":"a\nb"}': r"invalid character '\n' in string literal",
    rb'{"x":"\q"}': "invalid character 'q' in string escape code",
    rb'{"x":"\uz123"}': r"invalid character 'z' in \u hexadecimal character escape",
    rb'{"x":"\u123"}': r"""invalid character '"' in \u hexadecimal character escape""",
    b'{"\xc3\xa9":"\xff"}': "invalid UTF-8 at byte 7",
    b" null": "proto: syntax error (line 1:1): unexpected token null",
    b'{"success":{}}': "proto: syntax error (line 1:12): unexpected token {",
    b'{"x":1,\n "y" : 2 ,\n "success": [ {} , 12 ]}': "proto: syntax error (line 3:20): unexpected token 12",
    b'{"success":null,"success":[]}': 'proto: (line 1:17): duplicate field "success"',
    b'{"success":[{"requestPut":{},"requestTxn":{}}]}': (
        'proto: (line 1:30): error parsing "requestTxn", oneof etcdserverpb.RequestOp.request is already set'
    ),
    b"[" * 611: "proto: exceeded max recursion depth: arrays and objects may be nested 610 levels deep",
}  # fmt: skip


def refusal(body, message_type):
    with pytest.raises(JsonError) as raised:
        JsonReader(body).read(message_type)
    return str(raised.value)


def test_unusual_requests_are_read():
    assert {body: JsonReader(body).read(type(message)) for body, message in READ.items()} == READ


def test_malformed_requests_are_refused():
    assert {body: refusal(body, TxnRequest) for body in REFUSED} == REFUSED


@pytest.mark.parametrize(("message_type", "kind", "name", "tokens"), INVALID_VALUES)
def test_a_value_must_fit_its_field(message_type, kind, name, tokens):
    for token in tokens.split():
        value = {"{": "{}", "[": "[]"}.get(token, token)
        text = refusal(f'{{"{name}":{value}}}'.encode(), message_type)
        assert text == f"proto: (line 1:{len(name) + 5}): invalid value for {kind} field {name}: {token}"


def test_only_values_outside_strings_count_towards_the_limit():
    assert [has_more_values(rb'{"a":[1,",\",{["]}', limit) for limit in (2, 3)] == [True, False]
