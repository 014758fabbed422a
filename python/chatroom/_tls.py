"""A client's certificate, and which servers it accepts."""

from __future__ import annotations

import os
import re
import ssl
from base64 import b64decode
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from ._errors import ForbiddenError, InvalidError

_PEM = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END", re.DOTALL)
_OWN = re.compile(rb"spiffe://[^/]+/grid/([^/]+)/(?:client|node)/")
_NODE = re.compile(r"spiffe://[^/:@?#]+/grid/([^/]+)/node/(?:0|[1-9][0-9]*)")


class Tls:
    """A client's TLS credentials. The client accepts only servers of the grid named in its own certificate.

    The files are in PEM format: the client's certificate, its key, the trusted CAs, and revocation lists. `names` are
    the `tls-name`s of servers whose certificates have no SPIFFE id.
    """

    def __init__(
        self,
        cert: str | os.PathLike[str],
        key: str | os.PathLike[str],
        ca: str | os.PathLike[str],
        *,
        crl: str | os.PathLike[str] | None = None,
        names: Iterable[str] = (),
    ) -> None:
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_3
        # A certificate names a node of the grid, not a host: `check` looks at that.
        self.context.check_hostname = False
        place = f"{cert} with the key {key}"
        try:
            self.context.load_cert_chain(cert, key)
            pem = _PEM.search(Path(cert).read_bytes())
            for trusted in [ca] if crl is None else [ca, crl]:
                place = str(trusted)
                self.context.load_verify_locations(trusted)
        except OSError as error:
            raise InvalidError(f"{place}: expected a readable file in PEM: {error}") from error
        if crl is not None:
            self.context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
        # The standard library parses only the certificates of peers, but a URI is plain text.
        own = _OWN.search(b64decode(pem[1])) if pem else None
        if own is None:
            raise InvalidError(f"{cert}: expected the URI spiffe://DOMAIN/grid/NAME/client/ROLE")
        self._grid = own[1].decode(errors="replace")
        self._names = {name.lower() for name in names}

    def check(self, certificate: Mapping[str, Any] | None) -> None:
        """Rejects a verified certificate, as returned by `getpeercert`, unless it belongs to a server."""
        names = (certificate or {}).get("subjectAltName", ())
        uris = [name for kind, name in names if kind == "URI"]
        hosts = [name.lower() for kind, name in names if kind == "DNS"]
        # Not `any`: Python drops an interrupt that strikes while it discards a generator.
        if [uri for uri in uris if uri.lower().startswith("spiffe:")]:
            node = _NODE.fullmatch(uris[0])
            is_server = len(uris) == 1 and node is not None and node[1] == self._grid
        else:
            is_server = len(self._names.intersection(hosts)) == 1
        if not is_server:
            found = ", ".join(uris + hosts) or "nobody"
            raise ForbiddenError(f"a certificate of {found}: expected a server of {self._grid}")
