- name: Install and configure each host
  ansible.builtin.import_tasks: install.yml

- name: Find out whether the host belongs to a fleet
  ansible.builtin.stat:
    path: /var/lib/mxfleet/cluster/identity.json
    get_checksum: false
  register: mxfleet_identity

- name: Choose a member, or else the host that creates the fleet
  ansible.builtin.set_fact:
    mxfleet_first: "{{ (members + ansible_play_hosts) | first }}"
    mxfleet_peer: "{{ mxfleet_cluster_listen }}"
    mxfleet_is_new: "{{ members | length == 0 }}"
  vars:
    members: >-
      {{ ansible_play_hosts | map('extract', hostvars)
         | selectattr('mxfleet_identity.stat.exists') | map(attribute='inventory_hostname') | list }}

- name: Do not create a second fleet
  ansible.builtin.assert:
    that: not mxfleet_is_new or groups[mxfleet_group] | difference(ansible_play_hosts) | length == 0
    fail_msg: No host of this run belongs to a fleet. Run the playbook for all hosts.
    quiet: true

- name: Create the fleet
  ansible.builtin.command:
    cmd: runuser -u mxfleet -- mxfleet cluster init --config /etc/mxfleet/mxfleet.toml
  when: mxfleet_is_new and inventory_hostname == mxfleet_first
  changed_when: true

- name: Start the members
  ansible.builtin.import_tasks: start.yml
  when: mxfleet_identity.stat.exists or inventory_hostname == mxfleet_first

- name: Let the other hosts join
  ansible.builtin.import_tasks: join.yml
  when: not mxfleet_identity.stat.exists and inventory_hostname != mxfleet_first

- name: Restart members whose configuration has changed, one at a time
  ansible.builtin.shell:
    cmd: |
      set -e
      {% if groups[mxfleet_group] | length > 2 %}
      mxfleet host ok-to-stop {{ mxfleet_name | quote }} --wait 10m
      {% endif %}
      systemctl restart mxfleet.service
  throttle: 1
  when: mxfleet_identity.stat.exists and mxfleet_config is changed
  changed_when: true

- name: Wait until the host accepts mail
  ansible.builtin.command:
    cmd: mxfleet health --ready --config /etc/mxfleet/mxfleet.toml
  register: mxfleet_health
  until: mxfleet_health is succeeded
  retries: 30
  delay: 2
  changed_when: false

- name: Apply the file
  ansible.builtin.import_tasks: apply.yml
  when: mxfleet_file | length > 0 and inventory_hostname == mxfleet_first
