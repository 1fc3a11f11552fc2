snapshots:
  - name: trip_history
    relation: ref('trips')
    config: {unique_key: id, strategy: check, check_cols: [status, delay]}
