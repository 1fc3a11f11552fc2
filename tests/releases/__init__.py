"""Earlier releases as oracles and as peers, from the repository's history."""
