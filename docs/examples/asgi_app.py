from contextlib import asynccontextmanager

from starlette.applications import Starlette
from starlette.responses import JSONResponse
from starlette.routing import Route

import crescando


@asynccontextmanager
async def lifespan(app):
    async with crescando.open("data", shared=True) as store:
        await store.sql_nowait("CREATE TABLE IF NOT EXISTS visits (page TEXT)")
        yield {"store": store}


async def visit(request):
    store, page = request.state.store, request.path_params["page"]
    await store.sql_nowait("INSERT INTO visits VALUES (?)", [page])
    answer = await store.sql_nowait("SELECT count(*) AS n FROM visits WHERE page = ?", [page])
    return JSONResponse(answer.dicts())


app = Starlette(routes=[Route("/{page}", visit)], lifespan=lifespan)
