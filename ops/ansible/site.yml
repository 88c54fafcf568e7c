- name: Install a fleet and apply its file
  hosts: mxfleet
  become: true
  gather_facts: false
  any_errors_fatal: true
  roles:
    - mxfleet
