"""The columns of the catalog relations. Those that describe objects which a store lacks stay empty."""

from __future__ import annotations

from typing import Any, NamedTuple

Row = dict[str, Any]
"""Values by column name. An omitted column has its default."""


class Relation(NamedTuple):
    """A catalog relation. `columns` maps names to type names."""

    namespace: str
    name: str
    oid: int
    columns: dict[str, str]
    defaults: Row


_ZEROS = {"oid": 0, "int2": 0, "int4": 0, "bool": False, "char": ""}

# A column is written name:type. In pg_catalog, the default type is oid, and numbers, booleans and "char"
# default to zero. In information_schema, the default type is text and every default is NULL.
_PG_CATALOG = {
    "pg_aggregate 2600": "aggfnoid aggkind:char",
    "pg_am 2601": "oid amname:name amhandler:regproc amtype:char",
    "pg_attrdef 2604": "oid adrelid adnum:int2 adbin:text",
    "pg_attribute 1249": """attrelid attname:name atttypid attstattarget:int4 attlen:int2 attnum:int2
        attndims:int4 attcacheoff:int4 atttypmod:int4 attbyval:bool attalign:char attstorage:char
        attcompression:char attnotnull:bool atthasdef:bool atthasmissing:bool attidentity:char
        attgenerated:char attisdropped:bool attislocal:bool attinhcount:int4 attcollation attacl:_text
        attoptions:_text attfdwoptions:_text attmissingval:_text""",
    "pg_auth_members 1261": "oid roleid member grantor admin_option:bool inherit_option:bool set_option:bool",
    "pg_cast 2605": "oid castsource casttarget castfunc castcontext:char castmethod:char",
    "pg_class 1259": """oid relname:name relnamespace reltype reloftype relowner relam relfilenode
        reltablespace relpages:int4 reltuples:float4 relallvisible:int4 reltoastrelid relhasindex:bool
        relisshared:bool relpersistence:char relkind:char relnatts:int2 relchecks:int2 relhasrules:bool
        relhastriggers:bool relhassubclass:bool relrowsecurity:bool relforcerowsecurity:bool
        relispopulated:bool relreplident:char relispartition:bool relrewrite relfrozenxid relminmxid
        relacl:_text reloptions:_text relpartbound:text""",
    "pg_collation 3456": """oid collname:name collnamespace collowner collprovider:char
        collisdeterministic:bool collencoding:int4 collcollate:text collctype:text colliculocale:text
        colllocale:text collicurules:text collversion:text""",
    "pg_constraint 2606": """oid conname:name connamespace contype:char condeferrable:bool condeferred:bool
        convalidated:bool conrelid contypid conindid conparentid confrelid confupdtype:char confdeltype:char
        confmatchtype:char conislocal:bool coninhcount:int4 connoinherit:bool conkey:_int2 confkey:_int2
        conpfeqop:_oid conppeqop:_oid conffeqop:_oid confdelsetcols:_int2 conexclop:_oid conbin:text
        conenforced:bool conperiod:bool""",
    "pg_database 1262": """oid datname:name datdba encoding:int4 datlocprovider:char datistemplate:bool
        datallowconn:bool datconnlimit:int4 datfrozenxid datminmxid dattablespace datcollate:text
        datctype:text daticulocale:text datlocale:text daticurules:text datcollversion:text datacl:_text""",
    "pg_db_role_setting 2964": "setdatabase setrole setconfig:_text",
    "pg_default_acl 826": "oid defaclrole defaclnamespace defaclobjtype:char defaclacl:_text",
    "pg_depend 2608": "classid objid objsubid:int4 refclassid refobjid refobjsubid:int4 deptype:char",
    "pg_description 2609": "objoid classoid objsubid:int4 description:text",
    "pg_enum 3501": "oid enumtypid enumsortorder:float4 enumlabel:name",
    "pg_event_trigger 3466": "oid evtname:name evtevent:name evtowner evtfoid evtenabled:char evttags:_text",
    "pg_extension 3079": """oid extname:name extowner extnamespace extrelocatable:bool extversion:text
        extconfig:_oid extcondition:_text""",
    "pg_foreign_data_wrapper 2328": """oid fdwname:name fdwowner fdwhandler fdwvalidator fdwacl:_text
        fdwoptions:_text""",
    "pg_foreign_server 1417": """oid srvname:name srvowner srvfdw srvtype:text srvversion:text srvacl:_text
        srvoptions:_text""",
    "pg_foreign_table 3118": "ftrelid ftserver ftoptions:_text",
    "pg_index 2610": """indexrelid indrelid indnatts:int2 indnkeyatts:int2 indisunique:bool
        indnullsnotdistinct:bool indisprimary:bool indisexclusion:bool indimmediate:bool indisclustered:bool
        indisvalid:bool indcheckxmin:bool indisready:bool indislive:bool indisreplident:bool indkey:int2vector
        indcollation:oidvector indclass:oidvector indoption:int2vector indexprs:text indpred:text""",
    "pg_inherits 2611": "inhrelid inhparent inhseqno:int4 inhdetachpending:bool",
    "pg_language 2612": "oid lanname:name lanowner lanispl:bool lanpltrusted:bool lanacl:_text",
    "pg_namespace 2615": "oid nspname:name nspowner nspacl:_text",
    "pg_opclass 2616": """oid opcmethod opcname:name opcnamespace opcowner opcfamily opcintype opcdefault:bool
        opckeytype""",
    "pg_operator 2617": "oid oprname:name oprnamespace oprkind:char oprleft oprright oprresult oprcode",
    "pg_partitioned_table 3350": """partrelid partstrat:char partnatts:int2 partdefid partattrs:int2vector
        partclass:oidvector partcollation:oidvector partexprs:text""",
    "pg_policy 3256": """oid polname:name polrelid polcmd:char polpermissive:bool polroles:_oid polqual:text
        polwithcheck:text""",
    "pg_proc 1255": """oid proname:name pronamespace proowner prolang procost:float4 prorows:float4
        provariadic prokind:char prosecdef:bool proleakproof:bool proisstrict:bool proretset:bool
        provolatile:char proparallel:char pronargs:int2 pronargdefaults:int2 prorettype proargtypes:oidvector
        proallargtypes:_oid proargmodes:_char proargnames:_text proargdefaults:text prosrc:text probin:text
        prosqlbody:text proconfig:_text proacl:_text""",
    "pg_publication 6104": """oid pubname:name pubowner puballtables:bool pubinsert:bool pubupdate:bool
        pubdelete:bool pubtruncate:bool pubviaroot:bool""",
    "pg_publication_namespace 6237": "oid pnpubid pnnspid",
    "pg_publication_rel 6106": "oid prpubid prrelid prqual:text prattrs:int2vector",
    "pg_range 3541": "rngtypid rngsubtype rngmultitypid rngcollation rngsubopc",
    "pg_rewrite 2618": """oid rulename:name ev_class ev_type:char ev_enabled:char is_instead:bool ev_qual:text
        ev_action:text""",
    "pg_sequence 2224": """seqrelid seqtypid seqstart:int8 seqincrement:int8 seqmax:int8 seqmin:int8
        seqcache:int8 seqcycle:bool""",
    "pg_shdescription 2396": "objoid classoid description:text",
    "pg_statistic_ext 3381": """oid stxrelid stxname:name stxnamespace stxowner stxstattarget:int4
        stxkeys:int2vector stxkind:_char stxexprs:text""",
    "pg_tablespace 1213": "oid spcname:name spcowner spcacl:_text spcoptions:_text",
    "pg_trigger 2620": """oid tgrelid tgparentid tgname:name tgfoid tgtype:int2 tgenabled:char
        tgisinternal:bool tgconstrrelid tgconstrindid tgconstraint tgdeferrable:bool tginitdeferred:bool
        tgnargs:int2 tgattr:int2vector tgqual:text tgoldtable:name tgnewtable:name""",
    "pg_type 1247": """oid typname:name typnamespace typowner typlen:int2 typbyval:bool typtype:char
        typcategory:char typispreferred:bool typisdefined:bool typdelim:char typrelid typelem typarray
        typinput:regproc typoutput:regproc typreceive:regproc typsend:regproc typalign:char typstorage:char
        typnotnull:bool typbasetype typtypmod:int4 typndims:int4 typcollation typdefaultbin:text
        typdefault:text typacl:_text""",
    "pg_roles 12000": """rolname:name rolsuper:bool rolinherit:bool rolcreaterole:bool rolcreatedb:bool
        rolcanlogin:bool rolreplication:bool rolconnlimit:int4 rolpassword:text rolvaliduntil:timestamptz
        rolbypassrls:bool rolconfig:_text oid""",
    "pg_user 12001": """usename:name usesysid usecreatedb:bool usesuper:bool userepl:bool usebypassrls:bool
        passwd:text valuntil:timestamptz useconfig:_text""",
    "pg_settings 12002": """name:text setting:text unit:text category:text short_desc:text extra_desc:text
        context:text vartype:text source:text min_val:text max_val:text enumvals:_text boot_val:text
        reset_val:text sourcefile:text sourceline:int4 pending_restart:bool""",
    "pg_tables 12003": """schemaname:name tablename:name tableowner:name tablespace:name hasindexes:bool
        hasrules:bool hastriggers:bool rowsecurity:bool""",
    "pg_views 12004": "schemaname:name viewname:name viewowner:name definition:text",
    "pg_matviews 12005": """schemaname:name matviewname:name matviewowner:name tablespace:name hasindexes:bool
        ispopulated:bool definition:text""",
    "pg_indexes 12006": "schemaname:name tablename:name indexname:name tablespace:name indexdef:text",
    "pg_sequences 12007": """schemaname:name sequencename:name sequenceowner:name data_type:regtype
        start_value:int8 min_value:int8 max_value:int8 increment_by:int8 cycle:bool cache_size:int8
        last_value:int8""",
    "pg_available_extensions 12008": "name:name default_version:text installed_version:text comment:text",
    "pg_get_keywords 12009": "word:text catcode:char",
    "pg_timezone_names 12010": "name:text abbrev:text utc_offset:interval is_dst:bool",
}

_TABLE = "table_catalog table_schema table_name"
_CONSTRAINT = "constraint_catalog constraint_schema constraint_name"
_NUMERIC = "numeric_precision:int4 numeric_precision_radix:int4 numeric_scale:int4"
_INFORMATION_SCHEMA = {
    "schemata": "catalog_name schema_name schema_owner default_character_set_name sql_path",
    "tables": f"""{_TABLE} table_type self_referencing_column_name reference_generation
        user_defined_type_catalog user_defined_type_schema user_defined_type_name is_insertable_into is_typed
        commit_action""",
    "columns": f"""{_TABLE} column_name ordinal_position:int4 column_default is_nullable data_type
        character_maximum_length:int4 character_octet_length:int4 {_NUMERIC} datetime_precision:int4
        interval_type interval_precision:int4 character_set_catalog character_set_schema character_set_name
        collation_catalog collation_schema collation_name domain_catalog domain_schema domain_name udt_catalog
        udt_schema udt_name scope_catalog scope_schema scope_name maximum_cardinality:int4 dtd_identifier
        is_self_referencing is_identity identity_generation identity_start identity_increment identity_maximum
        identity_minimum identity_cycle is_generated generation_expression is_updatable""",
    "domains": f"""domain_catalog domain_schema domain_name data_type character_maximum_length:int4
        character_octet_length:int4 character_set_catalog character_set_schema character_set_name
        collation_catalog collation_schema collation_name {_NUMERIC} datetime_precision:int4 interval_type
        interval_precision:int4 domain_default udt_catalog udt_schema udt_name scope_catalog scope_schema
        scope_name maximum_cardinality:int4 dtd_identifier""",
    "domain_constraints": f"""{_CONSTRAINT} domain_catalog domain_schema domain_name is_deferrable
        initially_deferred""",
    "views": f"{_TABLE} view_definition check_option is_updatable is_insertable_into",
    "table_constraints": f"""{_CONSTRAINT} {_TABLE} constraint_type is_deferrable initially_deferred enforced
        nulls_distinct""",
    "key_column_usage": f"""{_CONSTRAINT} {_TABLE} column_name ordinal_position:int4
        position_in_unique_constraint:int4""",
    "constraint_column_usage": f"{_TABLE} column_name {_CONSTRAINT}",
    "referential_constraints": f"""{_CONSTRAINT} unique_constraint_catalog unique_constraint_schema
        unique_constraint_name match_option update_rule delete_rule""",
    "check_constraints": f"{_CONSTRAINT} check_clause",
    "sequences": f"""sequence_catalog sequence_schema sequence_name data_type {_NUMERIC} start_value
        minimum_value maximum_value increment cycle_option""",
    "routines": """specific_catalog specific_schema specific_name routine_catalog routine_schema routine_name
        routine_type data_type routine_definition""",
    "triggers": """trigger_catalog trigger_schema trigger_name event_manipulation event_object_catalog
        event_object_schema event_object_table action_statement action_timing""",
}


def _relation(namespace: str, name: str, oid: int, definition: str) -> Relation:
    is_standard = namespace == "information_schema"
    parts = (each.partition(":") for each in definition.split())
    columns = {column: kind or ("text" if is_standard else "oid") for column, _, kind in parts}
    defaults = {column: None if is_standard else _ZEROS.get(kind) for column, kind in columns.items()}
    return Relation(namespace, name, oid, columns, defaults)


RELATIONS = {
    each.name: each
    for each in (
        *(_relation("pg_catalog", x.split()[0], int(x.split()[1]), y) for x, y in _PG_CATALOG.items()),
        *(
            _relation("information_schema", name, oid, columns)
            for oid, (name, columns) in enumerate(_INFORMATION_SCHEMA.items(), 13001)
        ),
    )
}
