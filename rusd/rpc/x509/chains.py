"""Verifies that a certificate chains to a trusted CA.

The peer sends its own certificate, the *leaf*, and any number of others in any order.  A *chain* leads from
the leaf through some of those to a trusted certificate, the *root*.  One valid chain is enough.  Only names
and signatures link a chain; key ids merely determine which issuer is tried first.

The error messages match Go's, because users search for them.
"""

import enum
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from rusd.rpc.x509.certificate import ParsedCertificate
from rusd.rpc.x509.signatures import verify_signature

Chain = Sequence[ParsedCertificate]

_ANY_USAGE: Final = "2.5.29.37.0"
_ANY_POLICY: Final = "2.5.29.32.0"
_UNKNOWN_AUTHORITY: Final = "x509: certificate signed by unknown authority"
_NOT_AUTHORIZED: Final = "x509: a root or intermediate certificate is not authorized to sign for this name"
_MAX_CANDIDATES: Final = 100
"""The maximum number of issuers to try per leaf, as in Go.  Otherwise a few certificates could take hours."""


class Usage(enum.Enum):
    """The extended key usage that a certificate needs, depending on which side sent it."""

    SERVER = "1.3.6.1.5.5.7.3.1"
    CLIENT = "1.3.6.1.5.5.7.3.2"


class ChainError(ValueError):
    """A certificate has no valid chain."""


class UnknownAuthorityError(ChainError):
    """No chain of signatures leads to a trusted certificate."""


class ExpiredError(ChainError):
    """A certificate has expired, or is not valid yet."""


class Pool:
    """A set of candidate issuer certificates, indexed by subject."""

    def __init__(self, certificates: Iterable[ParsedCertificate]) -> None:
        self._by_subject: dict[bytes, dict[bytes, ParsedCertificate]] = {}
        for certificate in certificates:
            self._by_subject.setdefault(certificate.subject, {})[certificate.data] = certificate

    def __contains__(self, certificate: ParsedCertificate) -> bool:
        return certificate.data in self._by_subject.get(certificate.subject, ())

    def one_for_each_subject(self) -> Sequence[ParsedCertificate]:
        """Return one certificate for each distinct subject."""
        return [next(iter(found.values())) for found in self._by_subject.values()]

    def issuers_of(self, child: ParsedCertificate) -> Sequence[ParsedCertificate]:
        """Return the certificates whose subject matches ``child``'s issuer, most likely first."""
        wanted = child.extensions.authority_key_id
        return sorted(
            self._by_subject.get(child.issuer, {}).values(),
            key=lambda each: (each.extensions.key_id != wanted, bool(each.extensions.key_id and wanted)),
        )


def verify(sent: Chain, roots: Pool, usage: Usage, now: float) -> None:
    """Raise :class:`ChainError` unless the first certificate in ``sent`` has a valid chain to ``roots``.

    ``now`` is in seconds since the Unix epoch.
    """
    leaf = sent[0]
    _check_alone(leaf, now)
    search = _Search(roots, Pool(sent[1:]), now)
    problem = ""
    for chain in [[leaf]] if leaf in roots else search.chains([leaf]):
        problem = next(_violations(chain, usage), "")
        if not problem:
            return
    kind, reason = (ChainError, problem) if problem else search.failure
    raise kind(reason)


class _Search:
    """Finds the chains for a leaf certificate.  If there are none, ``failure`` gives the reason."""

    def __init__(self, roots: Pool, intermediates: Pool, now: float) -> None:
        self._roots = roots
        self._intermediates = intermediates
        self._now = now
        self._candidates = 0
        # Not an exception, because its traceback would form a reference cycle with this object.
        self.failure: tuple[type[ChainError], str] = UnknownAuthorityError, _UNKNOWN_AUTHORITY

    def chains(self, start: Chain) -> Iterator[Chain]:
        """Return the chains that begin with ``start``.  All their signatures are verified."""
        for pool in (self._roots, self._intermediates):
            for issuer in pool.issuers_of(start[-1]):
                self._candidates += 1
                if self._candidates > _MAX_CANDIDATES:
                    self.failure = ChainError, "x509: signature check attempts limit reached"
                    return
                if not self._may_follow(start, issuer, is_root=pool is self._roots):
                    continue
                if pool is self._roots:
                    yield [*start, issuer]
                else:
                    yield from self.chains([*start, issuer])

    def _may_follow(self, start: Chain, issuer: ParsedCertificate, *, is_root: bool) -> bool:
        child, rules = start[-1], issuer.extensions
        if any(_is_same_entity(issuer, each) for each in start):
            return False
        try:
            # Old roots have no extensions at all.
            if not (rules.is_ca or (is_root and issuer.version < 3)) or not rules.may_sign_certificates:
                raise ValueError("parent certificate cannot sign this kind of certificate")
            verify_signature(issuer.key, child.algorithm, child.signed, child.signature)
            _check_alone(issuer, self._now)
            if rules.max_intermediates is not None and len(start) - 1 > rules.max_intermediates:
                raise ChainError("x509: too many intermediates for path length constraint")
        except ChainError as error:
            self.failure = type(error), str(error)
        except ValueError as hint:
            if self.failure[1] == _UNKNOWN_AUTHORITY:
                attempt = f'while trying to verify candidate authority certificate "{issuer.common_name}"'
                reason = f'{_UNKNOWN_AUTHORITY} (possibly because of "{hint}" {attempt})'
                self.failure = UnknownAuthorityError, reason
        else:
            return True
        return False


def _is_same_entity(one: ParsedCertificate, other: ParsedCertificate) -> bool:
    """Return whether two certificates have the same names and key.

    This detects loops of cross-signed CAs.
    """
    same_names = one.subject == other.subject and one.extensions.names == other.extensions.names
    return same_names and one.key_info == other.key_info


def _check_alone(certificate: ParsedCertificate, now: float) -> None:
    """Check a certificate's validity period, and that it has no unknown critical extension."""
    if certificate.extensions.has_unknown_critical:
        raise ChainError("x509: unhandled critical extension")
    if now < certificate.not_before:
        detail = f"before {_format(certificate.not_before)}"
    elif now > certificate.not_after:
        detail = f"after {_format(certificate.not_after)}"
    else:
        return
    raise ExpiredError(
        f"x509: certificate has expired or is not yet valid: current time {_format(now)} is {detail}"
    )


def _format(seconds: float) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(seconds))


def _violations(chain: Chain, usage: Usage) -> Iterator[str]:
    """Yield the usage, name and policy violations of a chain whose signatures are valid.

    As in Go, only the extended key usage is checked, and a CA's usage restricts all certificates below it.
    """
    for index, certificate in enumerate(chain):
        rules = certificate.extensions
        if rules.usages and usage.value not in rules.usages and _ANY_USAGE not in rules.usages:
            yield "x509: certificate specifies an incompatible key usage"
        if rules.constraints is not None:
            for below in chain[:index]:
                for detail in rules.constraints.violations(below.extensions.names):
                    yield f"{_NOT_AUTHORIZED}: {detail}"
    if not _has_required_policy(chain[-2::-1]):
        yield "x509: no valid chains built: invalid policies"


def _has_required_policy(path: Chain) -> bool:
    """Return whether ``path`` has a common policy, or doesn't require one.

    ``path`` is the chain without its root, from the top down.  This follows RFC 5280 §6.1, except that a
    policy is dropped if a CA maps it to another one.
    """
    shared = {_ANY_POLICY}
    until_required = until_inhibited = len(path) + 1
    for certificate in path:
        rules = certificate.extensions
        is_counted = certificate is path[-1] or certificate.subject != certificate.issuer
        own = set(rules.policies)
        if is_counted and until_inhibited <= 0:
            own.discard(_ANY_POLICY)
        shared = {each for each in shared | own if {each, _ANY_POLICY} & shared and {each, _ANY_POLICY} & own}
        if rules.policy_mappings and certificate is not path[-1]:
            if any(_ANY_POLICY in pair for pair in rules.policy_mappings):
                return False
            shared -= {_ANY_POLICY, *(mapped for mapped, _ in rules.policy_mappings)}
        until_required -= is_counted
        until_inhibited -= is_counted
        if rules.requires_policy_after is not None:
            until_required = min(until_required, rules.requires_policy_after)
        if rules.inhibits_any_policy_after is not None:
            until_inhibited = min(until_inhibited, rules.inhibits_any_policy_after)
    return until_required > 0 or bool(shared)
