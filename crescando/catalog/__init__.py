"""Catalog objects and the rules that span them, shared by clients and the Config.

`datatypes` has the column types. The catalog itself, a value inside the Config, is `routing.catalog`.

This file imports nothing: `crescando.schema` uses some of these modules, and the others use it.
"""
