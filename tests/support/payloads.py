"""The payload of a batch of the log, in one piece."""

from rusd.member.storage.record import payload_parts


def encode_payload(hard_state, entries, **options):
    return b"".join(payload_parts(hard_state, entries, **options))
