"""Earlier releases as oracles and as peers, from the repository's history."""

from tests.releases.layout import adapt_previous_release

adapt_previous_release()
