apiVersion: 1
providers:
  - name: hearth
    folder: Hearth
    type: file
    options: { path: /etc/grafana/dashboards }
