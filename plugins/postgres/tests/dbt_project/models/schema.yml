models:
  - name: staged
    description: One row for each order
    columns:
      - {name: id, description: The order's number, data_tests: [unique, not_null]}
      - name: customer
        data_tests:
          - relationships: {arguments: {to: ref('customers'), field: id}}
      - name: status
        data_tests:
          - accepted_values:
              name: known_status
              arguments: {values: [open, paid]}
              config: {severity: warn, store_failures: true}
  - name: cities
    columns:
      - {name: id, data_type: integer, constraints: [{type: primary_key}]}
      - {name: city, data_type: text, constraints: [{type: not_null}]}
unit_tests:
  - name: highest_first
    model: ranking
    given:
      - {input: ref('revenue'), rows: [{city: a, amount: 1}, {city: b, amount: 2}]}
    expect:
      rows: [{city: b, place: 1}, {city: a, place: 2}]
