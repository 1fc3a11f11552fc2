"""Parameters of type bytea keep their type where no column determines it."""

import crescando


def test_a_write_concatenates_two_parameters():
    with crescando.open() as store:
        store.sql("CREATE TABLE files (id int PRIMARY KEY, content bytea)")
        store.sql("INSERT INTO files VALUES (1, 'a')")
        for number, sql in enumerate(
            [
                "UPDATE files SET content = $1::bytea || $2::bytea",
                "UPDATE files SET content = coalesce($1::bytea, $2::bytea) || $2::bytea",
                "INSERT INTO files VALUES (1, '') ON CONFLICT (id) "
                "DO UPDATE SET content = $1::bytea || $2::bytea",
            ]
        ):
            store.sql(sql, [b"\xff", bytes([number])])

            assert store.sql("SELECT content FROM files").rows() == [(bytes([255, number]),)]
