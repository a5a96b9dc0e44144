"""The types of arguments."""

import os
from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass, field
from datetime import timedelta
from enum import Enum
from os import PathLike
from typing import TYPE_CHECKING, Any, Final, Literal, SupportsIndex

if TYPE_CHECKING:
    from collections.abc import Buffer

    Data = str | Buffer
    """A key or a value: text, which is stored as UTF-8, or a buffer, such as `bytes`. Numbers, including those of
    numpy, and arrays of objects raise `TypeError`."""
else:
    Data = str | bytes | bytearray | memoryview


class Action(Enum):
    """What the function of `update` may return in place of a new value."""

    DELETE = "delete"
    KEEP = "keep"


DELETE: Final = Action.DELETE
"""Makes `update` delete the key."""

KEEP: Final = Action.KEEP
"""Makes `update` leave the key as it is."""

Change = Data | Action
"""The result of the function of `update`: a new value, `DELETE` or `KEEP`."""

Duration = float | timedelta
"""Seconds, or a `timedelta`."""

LeaseId = SupportsIndex
"""A lease ID, or an object that has one: the result of `grant_lease`, a kept lease or a lock."""

Between = tuple[Data, Data | None]
"""A key range from a start (inclusive) to an end (exclusive).

An end of `None` means no upper bound. Deletions reject an empty start or end.
"""

Consistency = Literal["linearizable", "lease", "eventual"]
"""The consistency level of a read.

"linearizable" returns the latest committed value. "lease" does too, as long as clocks run at about the same rate.
"eventual" returns a committed value from the nearest node, which may be stale.
"""

LossReason = Literal["expired", "revoked", "key_deleted", "permission_lost", "client_closed", "cluster_restored"]
"""Why a lock, a leadership or a kept lease is lost. "expired" is by the local clock. Later versions may add reasons."""

RegistrationState = Literal["registered", "pending", "superseded", "failed", "closed"]
"""The state of a registration. Only "closed" is final.

- "registered": the key exists and belongs to this registration.
- "pending": the key may be missing, and the client is writing it again.
- "superseded": another client has written the key. The registration resumes once the key is deleted.
- "failed": an error needs an operator, such as a missing permission. The client keeps retrying.
"""


@dataclass(frozen=True, slots=True)
class Tls:
    """Options for TLS. Paths are those of PEM files, which are read again for each connection.

    For credentials from a secret store, pass the PEM text in place of a file. Passing both raises `InvalidArgument`.
    """

    ca_file: str | PathLike[str] = ""
    """The CA that issued the server certificates. Default: `D_ENGINE_TLS_CA`. System CAs are not trusted."""
    cert_file: str | PathLike[str] = ""
    """The client certificate, for mutual TLS. Default: `D_ENGINE_TLS_CERT`."""
    key_file: str | PathLike[str] = ""
    """The private key of the client certificate. Default: `D_ENGINE_TLS_KEY`."""
    server_name: str = ""
    """The name expected in every server certificate. Default: `D_ENGINE_TLS_SERVER_NAME`, or else the server's host."""
    _: KW_ONLY
    ca_pem: str | bytes | None = None
    """The CA as PEM text."""
    cert_pem: str | bytes | None = None
    """The client certificate as PEM text."""
    key_pem: str | bytes | None = field(default=None, repr=False)
    """Its private key as PEM text."""


def addresses(endpoints: Iterable[Any]) -> list[str]:
    """The addresses of nodes: each a text, also with several and commas between them, or a list of such texts."""
    found: list[str] = []
    for endpoint in endpoints:
        if isinstance(endpoint, str):
            # A comma at the end is harmless, but a text without any address is a mistake.
            found.extend([address for address in endpoint.split(",") if address.strip()] or [endpoint])
        elif hasattr(endpoint, "__iter__") and not isinstance(endpoint, bytes):
            found.extend(addresses(endpoint))
        else:
            raise TypeError(f'an endpoint is text of the form "host:port", not {endpoint!r}')
    return found


def tls_options(tls: Any) -> dict[str, Any]:
    """The options as the library takes them."""
    if tls is None:
        tls = Tls()
    if not isinstance(tls, Tls):
        raise TypeError(f'tls= takes a d_engine.Tls, such as Tls(ca_file="ca.pem"), not {tls!r}')
    return {
        "tls_ca_file": os.fsdecode(tls.ca_file),
        "tls_cert_file": os.fsdecode(tls.cert_file),
        "tls_key_file": os.fsdecode(tls.key_file),
        "tls_ca_pem": tls.ca_pem,
        "tls_cert_pem": tls.cert_pem,
        "tls_key_pem": tls.key_pem,
        "tls_server_name": tls.server_name,
    }
