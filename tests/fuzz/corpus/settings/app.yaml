# yaml
defaults: &a
  port: 5432
  ratio: 1.5
db:
  <<: *a
  host: "db 1"
  zones: [eu, us]
city: Zürich
beta: false
country: no
version: 1.10
since: 2024-03-01
motd: |
  one
  two
