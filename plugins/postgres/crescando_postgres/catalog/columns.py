"""The columns of the system relations, written as ``name:type``.

The default type is ``oid`` in ``pg_catalog``, and ``text`` in ``information_schema``. A few columns of later
versions of PostgreSQL are included. Access lists and expression trees are strings.
"""

TABLES = {
    "pg_aggregate 2600": """aggfnoid:regproc aggkind:char aggnumdirectargs:int2 aggtransfn:regproc
        aggfinalfn:regproc aggcombinefn:regproc aggserialfn:regproc aggdeserialfn:regproc aggmtransfn:regproc
        aggminvtransfn:regproc aggmfinalfn:regproc aggfinalextra:bool aggmfinalextra:bool aggfinalmodify:char
        aggmfinalmodify:char aggsortop aggtranstype aggtransspace:int4 aggmtranstype aggmtransspace:int4
        agginitval:text aggminitval:text""",
    "pg_am 2601": "oid amname:name amhandler:regproc amtype:char",
    "pg_amop 2602": """oid amopfamily amoplefttype amoprighttype amopstrategy:int2 amoppurpose:char amopopr
        amopmethod amopsortfamily""",
    "pg_amproc 2603": "oid amprocfamily amproclefttype amprocrighttype amprocnum:int2 amproc:regproc",
    "pg_attrdef 2604": "oid adrelid adnum:int2 adbin:text",
    "pg_attribute 1249": """attrelid attname:name atttypid attstattarget:int4 attlen:int2 attnum:int2
        attndims:int4 attcacheoff:int4 atttypmod:int4 attbyval:bool attalign:char attstorage:char
        attcompression:char attnotnull:bool atthasdef:bool atthasmissing:bool attidentity:char
        attgenerated:char attisdropped:bool attislocal:bool attinhcount:int4 attcollation attacl:_text
        attoptions:_text attfdwoptions:_text attmissingval:_text""",
    "pg_auth_members 1261": "roleid member grantor admin_option:bool oid inherit_option:bool set_option:bool",
    "pg_authid 1260": """oid rolname:name rolsuper:bool rolinherit:bool rolcreaterole:bool rolcreatedb:bool
        rolcanlogin:bool rolreplication:bool rolbypassrls:bool rolconnlimit:int4 rolpassword:text
        rolvaliduntil:timestamptz""",
    "pg_cast 2605": "oid castsource casttarget castfunc castcontext:char castmethod:char",
    "pg_class 1259": """oid relname:name relnamespace reltype reloftype relowner relam relfilenode
        reltablespace relpages:int4 reltuples:float4 relallvisible:int4 reltoastrelid relhasindex:bool
        relisshared:bool relpersistence:char relkind:char relnatts:int2 relchecks:int2 relhasrules:bool
        relhastriggers:bool relhassubclass:bool relrowsecurity:bool relforcerowsecurity:bool
        relispopulated:bool relreplident:char relispartition:bool relrewrite relfrozenxid relminmxid
        relacl:_text reloptions:_text relpartbound:text""",
    "pg_collation 3456": """oid collname:name collnamespace collowner collprovider:char
        collisdeterministic:bool collencoding:int4 collcollate:text collctype:text colliculocale:text
        collversion:text colllocale:text collicurules:text""",
    "pg_constraint 2606": """oid conname:name connamespace contype:char condeferrable:bool condeferred:bool
        convalidated:bool conrelid contypid conindid conparentid confrelid confupdtype:char confdeltype:char
        confmatchtype:char conislocal:bool coninhcount:int4 connoinherit:bool conkey:_int2 confkey:_int2
        conpfeqop:_oid conppeqop:_oid conffeqop:_oid confdelsetcols:_int2 conexclop:_oid conbin:text
        conenforced:bool conperiod:bool""",
    "pg_conversion 2607": """oid conname:name connamespace conowner conforencoding:int4 contoencoding:int4
        conproc:regproc condefault:bool""",
    "pg_database 1262": """oid datname:name datdba encoding:int4 datlocprovider:char datistemplate:bool
        datallowconn:bool datconnlimit:int4 datfrozenxid datminmxid dattablespace datcollate:text
        datctype:text daticulocale:text datcollversion:text datacl:_text datlocale:text daticurules:text""",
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
    "pg_init_privs 3394": "objoid classoid objsubid:int4 privtype:char initprivs:_text",
    "pg_language 2612": """oid lanname:name lanowner lanispl:bool lanpltrusted:bool lanplcallfoid laninline
        lanvalidator lanacl:_text""",
    "pg_largeobject_metadata 2995": "oid lomowner lomacl:_text",
    "pg_namespace 2615": "oid nspname:name nspowner nspacl:_text",
    "pg_opclass 2616": """oid opcmethod opcname:name opcnamespace opcowner opcfamily opcintype opcdefault:bool
        opckeytype""",
    "pg_operator 2617": """oid oprname:name oprnamespace oprowner oprkind:char oprcanmerge:bool
        oprcanhash:bool oprleft oprright oprresult oprcom oprnegate oprcode:regproc oprrest:regproc
        oprjoin:regproc""",
    "pg_opfamily 2753": "oid opfmethod opfname:name opfnamespace opfowner",
    "pg_parameter_acl 6243": "oid parname:text paracl:_text",
    "pg_partitioned_table 3350": """partrelid partstrat:char partnatts:int2 partdefid partattrs:int2vector
        partclass:oidvector partcollation:oidvector partexprs:text""",
    "pg_policy 3256": """oid polname:name polrelid polcmd:char polpermissive:bool polroles:_oid polqual:text
        polwithcheck:text""",
    "pg_proc 1255": """oid proname:name pronamespace proowner prolang procost:float4 prorows:float4
        provariadic prosupport:regproc prokind:char prosecdef:bool proleakproof:bool proisstrict:bool
        proretset:bool provolatile:char proparallel:char pronargs:int2 pronargdefaults:int2 prorettype
        proargtypes:oidvector proallargtypes:_oid proargmodes:_char proargnames:_text proargdefaults:text
        protrftypes:_oid prosrc:text probin:text prosqlbody:text proconfig:_text proacl:_text""",
    "pg_publication 6104": """oid pubname:name pubowner puballtables:bool pubinsert:bool pubupdate:bool
        pubdelete:bool pubtruncate:bool pubviaroot:bool""",
    "pg_publication_namespace 6237": "oid pnpubid pnnspid",
    "pg_publication_rel 6106": "oid prpubid prrelid prqual:text prattrs:int2vector",
    "pg_range 3541": """rngtypid rngsubtype rngmultitypid rngcollation rngsubopc rngcanonical:regproc
        rngsubdiff:regproc""",
    "pg_rewrite 2618": """oid rulename:name ev_class ev_type:char ev_enabled:char is_instead:bool ev_qual:text
        ev_action:text""",
    "pg_seclabel 3596": "objoid classoid objsubid:int4 provider:text label:text",
    "pg_sequence 2224": """seqrelid seqtypid seqstart:int8 seqincrement:int8 seqmax:int8 seqmin:int8
        seqcache:int8 seqcycle:bool""",
    "pg_shdepend 1214": "dbid classid objid objsubid:int4 refclassid refobjid deptype:char",
    "pg_shdescription 2396": "objoid classoid description:text",
    "pg_shseclabel 3592": "objoid classoid provider:text label:text",
    "pg_statistic_ext 3381": """oid stxrelid stxname:name stxnamespace stxowner stxstattarget:int4
        stxkeys:int2vector stxkind:_char stxexprs:text""",
    "pg_subscription 6100": """oid subdbid subskiplsn:text subname:name subowner subenabled:bool
        subbinary:bool substream:bool subtwophasestate:char subdisableonerr:bool subconninfo:text
        subslotname:name subsynccommit:text subpublications:_text""",
    "pg_tablespace 1213": "oid spcname:name spcowner spcacl:_text spcoptions:_text",
    "pg_transform 3576": "oid trftype trflang trffromsql:regproc trftosql:regproc",
    "pg_trigger 2620": """oid tgrelid tgparentid tgname:name tgfoid tgtype:int2 tgenabled:char
        tgisinternal:bool tgconstrrelid tgconstrindid tgconstraint tgdeferrable:bool tginitdeferred:bool
        tgnargs:int2 tgattr:int2vector tgargs:bytea tgqual:text tgoldtable:name tgnewtable:name""",
    "pg_ts_config 3602": "oid cfgname:name cfgnamespace cfgowner cfgparser",
    "pg_ts_dict 3600": "oid dictname:name dictnamespace dictowner dicttemplate dictinitoption:text",
    "pg_ts_parser 3601": """oid prsname:name prsnamespace prsstart:regproc prstoken:regproc prsend:regproc
        prsheadline:regproc prslextype:regproc""",
    "pg_ts_template 3764": "oid tmplname:name tmplnamespace tmplinit:regproc tmpllexize:regproc",
    "pg_type 1247": """oid typname:name typnamespace typowner typlen:int2 typbyval:bool typtype:char
        typcategory:char typispreferred:bool typisdefined:bool typdelim:char typrelid typsubscript:regproc
        typelem typarray typinput:regproc typoutput:regproc typreceive:regproc typsend:regproc
        typmodin:regproc typmodout:regproc typanalyze:regproc typalign:char typstorage:char typnotnull:bool
        typbasetype typtypmod:int4 typndims:int4 typcollation typdefaultbin:text typdefault:text
        typacl:_text""",
    "pg_user_mapping 1418": "oid umuser umserver umoptions:_text",
}
"""The tables of ``pg_catalog``, by name and OID."""

STATISTICS = {
    "pg_stat_{}_tables": """relid schemaname:name relname:name seq_scan:int8 seq_tup_read:int8 idx_scan:int8
        idx_tup_fetch:int8 n_tup_ins:int8 n_tup_upd:int8 n_tup_del:int8 n_tup_hot_upd:int8 n_live_tup:int8
        n_dead_tup:int8 n_mod_since_analyze:int8 n_ins_since_vacuum:int8 last_vacuum:timestamptz
        last_autovacuum:timestamptz last_analyze:timestamptz last_autoanalyze:timestamptz vacuum_count:int8
        autovacuum_count:int8 analyze_count:int8 autoanalyze_count:int8""",
    "pg_stat_{}_indexes": """relid indexrelid schemaname:name relname:name indexrelname:name idx_scan:int8
        idx_tup_read:int8 idx_tup_fetch:int8""",
    "pg_statio_{}_tables": """relid schemaname:name relname:name heap_blks_read:int8 heap_blks_hit:int8
        idx_blks_read:int8 idx_blks_hit:int8 toast_blks_read:int8 toast_blks_hit:int8 tidx_blks_read:int8
        tidx_blks_hit:int8""",
    "pg_statio_{}_indexes": """relid indexrelid schemaname:name relname:name indexrelname:name
        idx_blks_read:int8 idx_blks_hit:int8""",
    "pg_statio_{}_sequences": "relid schemaname:name relname:name blks_read:int8 blks_hit:int8",
}
"""The views that exist for ``all``, ``user`` and ``sys`` relations."""

VIEWS = {
    "pg_roles": """rolname:name rolsuper:bool rolinherit:bool rolcreaterole:bool rolcreatedb:bool
        rolcanlogin:bool rolreplication:bool rolconnlimit:int4 rolpassword:text rolvaliduntil:timestamptz
        rolbypassrls:bool rolconfig:_text oid""",
    "pg_user": """usename:name usesysid usecreatedb:bool usesuper:bool userepl:bool usebypassrls:bool
        passwd:text valuntil:timestamptz useconfig:_text""",
    "pg_settings": """name:text setting:text unit:text category:text short_desc:text extra_desc:text
        context:text vartype:text source:text min_val:text max_val:text enumvals:_text boot_val:text
        reset_val:text sourcefile:text sourceline:int4 pending_restart:bool""",
    "pg_tables": """schemaname:name tablename:name tableowner:name tablespace:name hasindexes:bool
        hasrules:bool hastriggers:bool rowsecurity:bool""",
    "pg_views": "schemaname:name viewname:name viewowner:name definition:text",
    "pg_matviews": """schemaname:name matviewname:name matviewowner:name tablespace:name hasindexes:bool
        ispopulated:bool definition:text""",
    "pg_indexes": "schemaname:name tablename:name indexname:name tablespace:name indexdef:text",
    "pg_sequences": """schemaname:name sequencename:name sequenceowner:name data_type:regtype start_value:int8
        min_value:int8 max_value:int8 increment_by:int8 cycle:bool cache_size:int8 last_value:int8""",
    "pg_available_extensions": "name:name default_version:text installed_version:text comment:text",
    "pg_get_keywords": "word:text catcode:char",
    "pg_timezone_names": "name:text abbrev:text utc_offset:interval is_dst:bool",
    "pg_cursors": """name:text statement:text is_holdable:bool is_binary:bool is_scrollable:bool
        creation_time:timestamptz""",
    "pg_prepared_statements": """name:text statement:text prepare_time:timestamptz parameter_types:_regtype
        from_sql:bool generic_plans:int8 custom_plans:int8""",
    "pg_prepared_xacts": "transaction gid:text prepared:timestamptz owner:name database:name",
    "pg_policies": """schemaname:name tablename:name policyname:name permissive:text roles:_name cmd:text
        qual:text with_check:text""",
    "pg_rules": "schemaname:name tablename:name rulename:name definition:text",
    "pg_seclabels": """objoid classoid objsubid:int4 objtype:text objnamespace objname:text provider:text
        label:text""",
    "pg_stats": """schemaname:name tablename:name attname:name inherited:bool null_frac:float4 avg_width:int4
        n_distinct:float4 most_common_vals:_text most_common_freqs:_float4 histogram_bounds:_text
        correlation:float4 most_common_elems:_text most_common_elem_freqs:_float4
        elem_count_histogram:_float4""",
    "pg_user_mappings": "umid srvid srvname:name umuser usename:name umoptions:_text",
    "pg_publication_tables": "pubname:name schemaname:name tablename:name attnames:_name rowfilter:text",
    **{x.format(scope): y for x, y in STATISTICS.items() for scope in ("all", "user", "sys")},
    "pg_stat_activity": """datid datname:name pid:int4 leader_pid:int4 usesysid usename:name
        application_name:text client_addr:inet client_hostname:text client_port:int4 backend_start:timestamptz
        xact_start:timestamptz query_start:timestamptz state_change:timestamptz wait_event_type:text
        wait_event:text state:text backend_xid backend_xmin query_id:int8 query:text backend_type:text""",
    "pg_locks": """locktype:text database relation page:int4 tuple:int2 virtualxid:text transactionid classid
        objid objsubid:int2 virtualtransaction:text pid:int4 mode:text granted:bool fastpath:bool
        waitstart:timestamptz""",
    "pg_stat_database": """datid datname:name numbackends:int4 xact_commit:int8 xact_rollback:int8
        blks_read:int8 blks_hit:int8 tup_returned:int8 tup_fetched:int8 tup_inserted:int8 tup_updated:int8
        tup_deleted:int8 conflicts:int8 temp_files:int8 temp_bytes:int8 deadlocks:int8 checksum_failures:int8
        checksum_last_failure:timestamptz blk_read_time:float8 blk_write_time:float8 session_time:float8
        active_time:float8 idle_in_transaction_time:float8 sessions:int8 sessions_abandoned:int8
        sessions_fatal:int8 sessions_killed:int8 stats_reset:timestamptz""",
    "crescando_followers": """publication:text state:text lag_seconds:float8 lag_bytes:int8 position:text
        problem:text copied_rows:int8 transactions:int8""",
    "crescando_omissions": "publication:text kind:text name:text reason:text",
    "crescando_placements": "schemaname:name tablename:name placement:text",
    "crescando_placement_advice": "schemaname:name tablename:name problem:text fix:text",
    "pg_stat_wal_receiver": """pid:int4 status:text receive_start_lsn:text receive_start_tli:int4
        written_lsn:text flushed_lsn:text received_tli:int4 last_msg_send_time:timestamptz
        last_msg_receipt_time:timestamptz latest_end_lsn:text latest_end_time:timestamptz slot_name:text
        sender_host:text sender_port:int4 conninfo:text""",
    "pg_stat_statements": """userid dbid toplevel:bool queryid:int8 query:text plans:int8
        total_plan_time:float8 min_plan_time:float8 max_plan_time:float8 mean_plan_time:float8
        stddev_plan_time:float8 calls:int8 total_exec_time:float8 min_exec_time:float8 max_exec_time:float8
        mean_exec_time:float8 stddev_exec_time:float8 rows:int8 shared_blks_hit:int8 shared_blks_read:int8
        shared_blks_dirtied:int8 shared_blks_written:int8 local_blks_hit:int8 local_blks_read:int8
        local_blks_dirtied:int8 local_blks_written:int8 temp_blks_read:int8 temp_blks_written:int8
        blk_read_time:float8 blk_write_time:float8 wal_records:int8 wal_fpi:int8 wal_bytes:int8
        stats_since:timestamptz""",
}
"""The views of ``pg_catalog``."""

_DATA_TYPE = """data_type character_maximum_length:int4 character_octet_length:int4 character_set_*
    collation_* numeric_precision:int4 numeric_precision_radix:int4 numeric_scale:int4
    datetime_precision:int4 interval_type interval_precision:int4"""
_DESCRIPTOR = "scope_* maximum_cardinality:int4 dtd_identifier"
_WRAPPER = "foreign_data_wrapper_catalog foreign_data_wrapper_name"
_SERVER = "foreign_server_catalog foreign_server_name"

STANDARD = {
    "schemata": "catalog_name schema_name schema_owner default_character_set_* sql_path",
    "tables": """table_* table_type self_referencing_column_name reference_generation user_defined_type_*
        is_insertable_into is_typed commit_action""",
    "columns": """table_* column_name ordinal_position:int4 column_default is_nullable data_type
        character_maximum_length:int4 character_octet_length:int4 numeric_precision:int4
        numeric_precision_radix:int4 numeric_scale:int4 datetime_precision:int4 interval_type
        interval_precision:int4 character_set_* collation_* domain_* udt_* scope_* maximum_cardinality:int4
        dtd_identifier is_self_referencing is_identity identity_generation identity_start identity_increment
        identity_maximum identity_minimum identity_cycle is_generated generation_expression is_updatable""",
    "domains": f"domain_* {_DATA_TYPE} domain_default udt_* {_DESCRIPTOR}",
    "domain_constraints": "constraint_* domain_* is_deferrable initially_deferred",
    "views": """table_* view_definition check_option is_updatable is_insertable_into is_trigger_updatable
        is_trigger_deletable is_trigger_insertable_into""",
    "table_constraints": """constraint_* table_* constraint_type is_deferrable initially_deferred enforced
        nulls_distinct""",
    "key_column_usage": """constraint_* table_* column_name ordinal_position:int4
        position_in_unique_constraint:int4""",
    "constraint_column_usage": "table_* column_name constraint_*",
    "referential_constraints": "constraint_* unique_constraint_* match_option update_rule delete_rule",
    "check_constraints": "constraint_* check_clause",
    "sequences": """sequence_* data_type numeric_precision:int4 numeric_precision_radix:int4
        numeric_scale:int4 start_value minimum_value maximum_value increment cycle_option""",
    "routines": """specific_* routine_* routine_type data_type routine_definition type_udt_* routine_body
        external_language is_deterministic""",
    "triggers": """trigger_* event_manipulation event_object_catalog event_object_schema event_object_table
        action_order:int4 action_condition action_statement action_orientation action_timing
        action_reference_old_table action_reference_new_table action_reference_old_row
        action_reference_new_row created:timestamptz""",
    "character_sets": "character_set_* character_repertoire form_of_use default_collate_*",
    "collations": "collation_* pad_attribute",
    "information_schema_catalog_name": "catalog_name",
    "constraint_table_usage": "table_* constraint_*",
    "view_table_usage": "view_* table_*",
    "view_column_usage": "view_* table_* column_name",
    "table_privileges": "grantor grantee table_* privilege_type is_grantable with_hierarchy",
    "role_table_grants": "grantor grantee table_* privilege_type is_grantable with_hierarchy",
    "column_privileges": "grantor grantee table_* column_name privilege_type is_grantable",
    "parameters": """specific_* ordinal_position:int4 parameter_mode parameter_name data_type udt_*
        parameter_default""",
    "element_types": f"""object_* object_type collection_type_identifier {_DATA_TYPE} domain_default udt_*
        {_DESCRIPTOR}""",
    "data_type_privileges": "object_* object_type dtd_identifier",
    "column_udt_usage": "udt_* table_* column_name",
    "column_domain_usage": "domain_* table_* column_name",
    "domain_udt_usage": "udt_* domain_*",
    "collation_character_set_applicability": "collation_* character_set_*",
    "role_column_grants": "grantor grantee table_* column_name privilege_type is_grantable",
    "enabled_roles": "role_name",
    "applicable_roles": "grantee role_name is_grantable",
    "administrable_role_authorizations": "grantee role_name is_grantable",
    "attributes": f"""udt_* attribute_name ordinal_position:int4 attribute_default is_nullable {_DATA_TYPE}
        attribute_udt_* {_DESCRIPTOR} is_derived_reference_attribute""",
    "user_defined_types": f"""user_defined_type_* user_defined_type_category is_instantiable is_final
        ordering_form ordering_category ordering_routine_* reference_type {_DATA_TYPE} source_dtd_identifier
        ref_dtd_identifier""",
    "udt_privileges": "grantor grantee udt_* privilege_type is_grantable",
    "role_udt_grants": "grantor grantee udt_* privilege_type is_grantable",
    "transforms": "udt_* specific_* group_name transform_type",
    "triggered_update_columns": """trigger_* event_object_catalog event_object_schema event_object_table
        event_object_column""",
    "routine_privileges": "grantor grantee specific_* routine_* privilege_type is_grantable",
    "role_routine_grants": "grantor grantee specific_* routine_* privilege_type is_grantable",
    "routine_column_usage": "specific_* routine_* table_* column_name",
    "routine_routine_usage": "specific_* routine_*",
    "routine_sequence_usage": "specific_* routine_* sequence_*",
    "routine_table_usage": "specific_* routine_* table_*",
    "check_constraint_routine_usage": "constraint_* specific_*",
    "view_routine_usage": "table_* specific_*",
    "column_options": "table_* column_name option_name option_value",
    "foreign_data_wrappers": f"""{_WRAPPER} authorization_identifier library_name
        foreign_data_wrapper_language""",
    "foreign_data_wrapper_options": f"{_WRAPPER} option_name option_value",
    "foreign_servers": f"""{_SERVER} {_WRAPPER} foreign_server_type foreign_server_version
        authorization_identifier""",
    "foreign_server_options": f"{_SERVER} option_name option_value",
    "foreign_tables": f"foreign_table_* {_SERVER}",
    "foreign_table_options": "foreign_table_* option_name option_value",
    "user_mappings": f"authorization_identifier {_SERVER}",
    "user_mapping_options": f"authorization_identifier {_SERVER} option_name option_value",
}
"""The views of ``information_schema``. ``x_*`` stands for ``x_catalog x_schema x_name``."""
