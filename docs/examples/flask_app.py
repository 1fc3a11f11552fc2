from flask import Flask

import crescando

app = Flask(__name__)
store = crescando.open("data", shared=True)
store.sql("CREATE TABLE IF NOT EXISTS visits (page TEXT)")


@app.get("/<page>")
def visit(page):
    store.sql("INSERT INTO visits VALUES (?)", [page])
    return store.sql("SELECT count(*) AS n FROM visits WHERE page = ?", [page]).dicts()
