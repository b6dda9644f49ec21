"""GET /services[/NAME]: the instances as JSON, also in the formats of Prometheus and Traefik."""

import re
from collections.abc import Callable
from typing import Any

from scuttled.aio import Client
from scuttled.api.json_form import instance_fields
from scuttled.api.services import Instance, check_service_name
from scuttled.daemon.http.messages import JSON, Answer, Request, to_json
from scuttled.errors import UsageError


async def list_services(request: Request, client: Client) -> Answer:
    """Return the instances. While the node is joining, the answer is 503: readers keep their list.

    A service without instances is an empty list, not an error, for the same reason.
    """
    form = request.query("format", repeatable=("tag", "meta")).get("format", "json")
    if form not in _FORMATS:
        raise UsageError(f"format={form:.60}, expected {', '.join(_FORMATS)}")
    name = request.path.removeprefix("/services").removeprefix("/")
    if request.path != "/services":
        check_service_name(name)
    tags, meta = set(request.values("tag")), set(request.pairs("meta", "=").items())
    instances = await client.services(name, all=True)
    instances = [each for each in instances if tags <= {*each.tags} and meta <= {*each.meta}]
    return Answer(f"{to_json(_FORMATS[form](instances))}\n".encode(), JSON)


def _json(instances: list[Instance]) -> object:
    return {"v": 1, "instances": [*map(instance_fields, instances)]}


def _prometheus(instances: list[Instance]) -> object:
    """Return targets for HTTP service discovery. Dead ones stay, so that their alerts keep firing.

    Prometheus drops `__meta` labels after relabelling, so a new state begins no new series.
    """
    return [
        {
            "targets": [_url_host(instance)],
            "labels": {
                "__meta_scuttled_service": instance.name,
                "__meta_scuttled_machine": instance.machine,
                "__meta_scuttled_state": instance.state,
                "__meta_scuttled_answer": to_json(instance.is_answer),
                "__meta_scuttled_tags": ",".join(
                    ["", *(tag.replace(",", "%2C") for tag in instance.tags), ""]
                ),
                # One invalid label name would make Prometheus reject all targets.
                **{
                    "__meta_scuttled_meta_" + re.sub("[^A-Za-z0-9]", "_", name): value
                    for name, value in instance.meta
                },
            },
        }
        for instance in instances
    ]


def _traefik(instances: list[Instance]) -> object:
    """Return a configuration for the HTTP provider, whose servers are the answers.

    A service without answers stays, since routers refer to it. Traefik has no field for
    metadata, so only `scheme` has an effect.
    """
    services: dict[str, Any] = {}
    for instance in instances:
        service = services.setdefault(instance.name, {"loadBalancer": {"servers": []}})
        if instance.is_answer:
            scheme = dict(instance.meta).get("scheme")
            scheme = scheme if scheme in ("https", "h2c") else "http"
            service["loadBalancer"]["servers"].append({"url": f"{scheme}://{_url_host(instance)}"})
    return {"http": {"services": services}} if services else {}


def _url_host(instance: Instance) -> str:
    """Return the endpoint as a URL has it: an IPv6 address is in brackets, also without a port."""
    is_bare_ipv6 = not instance.port and ":" in instance.address
    return f"[{instance.address}]" if is_bare_ipv6 else instance.endpoint


_FORMATS: dict[str, Callable[[list[Instance]], object]] = {
    "json": _json,
    "prometheus": _prometheus,
    "traefik": _traefik,
}
