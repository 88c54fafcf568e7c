# The inventory group with all hosts of the fleet.
mxfleet_group: mxfleet
# The name of the host in the fleet, which cannot be changed later, and its name in SMTP.
mxfleet_name: "{{ inventory_hostname_short }}"
mxfleet_hostname: "{{ inventory_hostname }}"
mxfleet_smtp_listen: ["0.0.0.0:25", "[::]:25"]
mxfleet_cluster_listen: "{{ ('[%s]' if ':' in mxfleet_address else '%s') | format(mxfleet_address) }}:4190"
mxfleet_http_listen: 127.0.0.1:8080
# The web console and the HTTP API. Empty for none, or if mxfleet_extra_config has that section.
mxfleet_console_listen: "{{ '' if '[console]' in mxfleet_extra_config else '127.0.0.1:8081' }}"
mxfleet_metrics_listen: 127.0.0.1:9090
# Further sections of the configuration file, such as [limits] or [[smtp.certificates]].
mxfleet_extra_config: ""

mxfleet_file: ""
mxfleet_lists: ""
mxfleet_prune: false
