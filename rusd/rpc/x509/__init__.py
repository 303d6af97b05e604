"""Certificates by the rules of Go's ``crypto/x509``, which are those of etcd.  Sans-IO.

OpenSSL's rules differ in both directions.  For example, it refuses a certificate that has the subject of its
CA, and accepts one that is signed with SHA-224.  The verifier of ``cryptography`` has the stricter rules of
public web sites, and its parser warns of the serial number 0, which the CAs of older Kubernetes clusters
have.  So the rules are here, and ``cryptography`` loads the keys and verifies the signatures.
:mod:`rusd.base.pem` and :mod:`rusd.base.der` read the encodings.

===========  ====================================================
names        host names, addresses, and a CA's constraints on them
certificate  the fields of a certificate
signatures   which keys and signatures count
revocation   the serial numbers in revocation lists
chains       whether a trusted CA has issued a certificate.  Start reading here
===========  ====================================================
"""
