from crescando.routing.membership import *  # noqa: F403
