mxfleet:
  hosts:
    mx1: { mxfleet_address: 192.0.2.1 }
    mx2: { mxfleet_address: 192.0.2.2 }
    mx3: { mxfleet_address: 192.0.2.3 }
  vars:
    mxfleet_hostname: "{{ inventory_hostname_short }}.relay.example"
    mxfleet_package: "{{ inventory_dir }}/mxfleet.deb"
    mxfleet_file: "{{ inventory_dir }}/fleet.toml"
