"""Ranges whose end is not after their key are permitted exactly where etcd permits them."""

import pytest

from rusd.store.auth.permissions import KeyRanges

KEYS = "abcdefghijklmnop"


# Recorded from etcd 3.7.5, with one role for each permission, so that etcd inserts them in this order.
@pytest.mark.parametrize(
    ("granted", "lowest_ends"),
    [
        ("a b c d e f g h i j k l m n o p", "aacaeegeiikimmop"),
        ("p o n m l k j i h g f e d c b a", "aaadaffhajjlannp"),
        ("e j n m b p l h i d f g o a k c", "aaccafgfiakkmkoo"),
        ("m g j p a h e d b c l f n o i k", "aacaefahihkkknnp"),
        ("g p l a i d h j k c b f n e m o", "abaddfahajkjmmoo"),
        ("d c k l e b f i g m j n o h p a", "aacaeaghgjgllnnp"),
        ("b h d l g m c f i a n e k o p j", "aacaeegaiikimmop"),
        ("h ab a l p jl g ce ij pq m ik no de i", "a-bb--eaiijimn-m"),
        ("j hi a de cd jk n m mo no ef k bc", "abade--a-ak-kk--"),
        ("d jl n a ac cd l lm k ij df p m+ i", "aabbe---eaakmmoo"),
        ("jk c n+ pq l i gh fh de k gi d b ef hi", "-aaaeeahiakk-kkk"),
        ("cd i e f ik bd de p mn l h jk m+ fg", "-aadaf-gaj-kjnnn"),
        ("a k bc b op de p g cd l+ bd o gh", "aaca--e---ellllp"),
        ("mn m+ oq n hi fh c d de f no b bd jk fg", "-aaa-ega-i--iiii"),
        ("b m f i k c no ef l+ n jk de", "-aadda--gjallnnn"),
        ("ij no hi gh f e ac k jk a ce c np", "aabbafahhjj--lo-"),
        ("d o mn kl f i m de e eg c l h bc b", "-aaaea-gg-glg-n-"),
        ("ef o p+ c mn n kl l hi p gi gh cd fh", "--a-afaa--hlannp"),
    ],
)
def test_the_order_of_the_permissions_decides_as_in_etcd(granted: str, lowest_ends: str) -> None:
    """``granted`` has keys such as "a", ranges such as "ac", and ranges without an end such as "a+".

    ``lowest_ends`` has a letter for each key: the lowest range end that is permitted with it, or "-".
    """
    ranges = KeyRanges((word[0].encode(), word[1:].replace("+", "\0").encode()) for word in granted.split())

    def lowest_end(key: str) -> str:
        return next((end for end in KEYS if end <= key and ranges.contains(key.encode(), end.encode())), "-")

    assert "".join(map(lowest_end, KEYS)) == lowest_ends
