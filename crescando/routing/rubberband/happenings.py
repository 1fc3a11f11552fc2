from crescando.routing.happenings import *  # noqa: F403
