"""``RealEtcd``: an etcd process, which a test uses like ``Etcd``."""

from __future__ import annotations

import pytest

from rusd.testing.real_etcd import RealEtcd
from tests.support.tools import etcd_binary


@pytest.mark.full
def test_an_untriggered_error_is_reported_at_the_end_of_the_block() -> None:
    path = etcd_binary()
    with pytest.raises(AssertionError, match="but no matching call arrived"), RealEtcd(str(path)) as etcd:
        etcd.fail("KV/Put", "no leader")
