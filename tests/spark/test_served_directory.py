"""Spark reaches a store through its data directory."""

import crescando


def test_a_served_directory_needs_no_certificate(spark, tmp_path):
    with crescando.open(tmp_path) as store:
        store.sql("CREATE TABLE t (k BIGINT PRIMARY KEY)")
        store.serve()
        options = {"url": str(tmp_path), "table": "t"}

        spark.range(3).toDF("k").write.format("crescando").options(**options).mode("append").save()

        assert sorted(spark.read.format("crescando").options(**options).load().collect()) == [
            (0,),
            (1,),
            (2,),
        ]
