"""A DNS zone whose instances a test makes up."""

import random
from types import SimpleNamespace

from scuttled.api.services import Instance
from scuttled.daemon.dns.zone import Zone


def instance(address, port=80, *, tags=(), is_answer=True, meta=()):
    return Instance("web", "a", "", address, port, "passing", 0, "", tags, is_answer, meta)


def zone_of(services, *, knows=True):
    """Return the zone of a node that has these tuples of instances, by name."""
    directory = SimpleNamespace(update=lambda _: None, instances=lambda n: services.get(n, ()))
    node = SimpleNamespace(services=directory, knows_services=lambda *_: knows)
    return Zone("scuttled.internal", node, random.Random(1).shuffle)
