"""Reads the revoked serial numbers from a CRL file (RFC 5280 §5)."""

import re
from collections.abc import Iterator

from cryptography import x509

from rusd.base import der, pem


def revoked_serials(data: bytes) -> frozenset[int]:
    """Return the serial numbers from all CRLs in a file.  As in etcd, a number's sign is ignored.

    Raises :class:`ValueError` if any CRL is damaged, because it might revoke more certificates.
    """
    try:
        lists = [x509.load_der_x509_crl(each) for each in _lists(data)]
    except x509.InvalidVersion as error:
        raise ValueError("a CRL is not version 2") from error
    if not lists:
        raise ValueError("found no CRL in PEM or DER format")
    return frozenset(abs(entry.serial_number) for each in lists for entry in each)


def _lists(data: bytes) -> Iterator[bytes]:
    reader = der.Reader(data)
    while reader.has(der.SEQUENCE):
        yield reader.whole()
    text = reader.rest().removeprefix(b"\xef\xbb\xbf").lstrip()
    found = [block.data for block in pem.blocks(text) if block.label.endswith("CRL")]
    # A damaged block is skipped, but its first or last line remains.  DER-encoded CRLs contain control
    # characters.
    if text.count(b"CRL-----") != 2 * len(found) or re.search(rb"[\x01-\x08]", text):
        raise ValueError("a CRL is damaged or truncated")
    yield from found
