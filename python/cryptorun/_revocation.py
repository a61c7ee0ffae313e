"""Checks a server's chain against revocation lists.

OpenSSL's own check needs a list from every CA in the chain, and intermediate CAs often have none.
"""

import base64
import re
import ssl

# The issuer's name and the serial number of a certificate, in DER.
Entry = tuple[bytes, bytes]
SEQUENCE, INTEGER = 0x30, 0x02


def read_revoked(pem: str) -> set[Entry]:
    revoked: set[Entry] = set()
    for body in re.findall(r"-----BEGIN X509 CRL-----(.*?)-----END", pem, re.DOTALL):
        _, issuer, *lists = signed_fields(base64.b64decode(body), SEQUENCE)
        revoked.update((issuer, contents(entry, INTEGER)[0]) for it in lists for entry in contents(it, SEQUENCE))
    return revoked


def check_chain(connection: ssl.SSLSocket, revoked: set[Entry]) -> None:
    # The socket has this method itself only from Python 3.13 on.
    for certificate in connection._sslobj.get_verified_chain():  # type: ignore[attr-defined]
        der = ssl.PEM_cert_to_DER_cert(certificate.public_bytes())
        if (signed_fields(der, SEQUENCE)[1], signed_fields(der, INTEGER)[0]) in revoked:
            raise ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "certificate revoked")


def signed_fields(der: bytes, tag: int) -> list[bytes]:
    """Returns the fields with this tag in the signed part of a certificate or a list."""
    return contents(contents(contents(der, SEQUENCE)[0], SEQUENCE)[0], tag)


def contents(der: bytes, tag: int) -> list[bytes]:
    """Returns the content of each DER value that has this tag."""
    found, at = [], 0
    while at < len(der):
        length, start = der[at + 1], at + 2
        if length & 0x80:
            start += length & 0x7F
            length = int.from_bytes(der[at + 2 : start])
        if der[at] == tag:
            found.append(der[start : start + length])
        at = start + length
    return found
