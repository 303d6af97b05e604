"""Makes protobuf's implementations in Python and C++ refuse bad bytes as the usual one in C (upb) does.

rusd catches only ``DecodeError``, and members must agree on which requests are valid.  But the Python
implementation raises other errors too and has no limit for nesting, and the C++ implementation only warns if
it stops before the end of the bytes.
"""

from typing import Any

from google.protobuf.internal import api_implementation
from google.protobuf.message import DecodeError, Message

MAX_DEPTH = 100
"""The maximum number of messages that may enclose another one in upb."""


def parse_like_upb(kind: Any) -> None:
    """Replace the parsing methods of the message class ``kind``."""
    merge = kind.MergeFromString
    is_python = api_implementation.Type() == "python"

    def merge_from_string(message: Message, serialized: bytes) -> int:
        try:
            length: int = merge(message, serialized)
        # A warning that the program's filter turns into an error arrives as a SystemError.
        except (RecursionError, UnicodeDecodeError, RuntimeWarning, SystemError) as error:
            raise DecodeError(str(error)) from None
        if length != len(serialized):
            raise DecodeError("a message ends before its bytes do")
        return length

    def from_string(serialized: bytes) -> Message:
        message: Message = kind()
        merge_from_string(message, serialized)
        # Each level takes at least two bytes.
        if is_python and len(serialized) > 2 * MAX_DEPTH and _is_too_deep(message):
            raise DecodeError(f"messages are nested more than {MAX_DEPTH} levels deep")
        return message

    kind.MergeFromString = merge_from_string
    kind.FromString = staticmethod(from_string)


def _is_too_deep(message: Message) -> bool:
    level = [message]
    for _ in range(MAX_DEPTH + 1):
        values = [value for outer in level for field, value in outer.ListFields() if field.message_type]
        inner = (item for value in values for item in ([value] if isinstance(value, Message) else value))
        level = [item for item in inner if isinstance(item, Message)]  # a map yields its keys
        if not level:
            return False
    return True
