"""Catalog objects and the rules that span them, shared by clients and the Config.

This file imports nothing: `crescando.schema` uses some of these modules, and the others use it.
"""
