"""Which files a node without its cluster's state may replace."""

import pytest

from scuttled.api.standing import Readiness, Standing
from scuttled.tools.state import Origin, is_precious

# By standing: the origins of the files that stay if the node has data, and if it has none.
STAYING = {
    Standing.ALONE: ("", "ELSEWHERE"),
    Standing.JOINING: ("ELSEWHERE", "ELSEWHERE UNKNOWN"),
    Standing.LOST: ("THIS_NODE ELSEWHERE UNKNOWN", "THIS_NODE ELSEWHERE UNKNOWN"),
}


@pytest.mark.parametrize("standing", STAYING)
def test_the_files_that_stay(standing):
    readiness = Readiness(standing, True, "")
    for has_data, names in zip((True, False), STAYING[standing], strict=True):
        found = [each.name for each in Origin if is_precious(each, readiness, has_data=has_data)]
        assert found == names.split()


def test_an_earlier_release_that_may_be_the_last_member_replaces_any_file():
    readiness = Readiness(Standing.ALONE, True, "", may_be_last=True)
    assert not is_precious(Origin.ELSEWHERE, readiness, has_data=False)
