- name: Create a join token
  ansible.builtin.command:
    argv: [mxfleet, cluster, token, "{{ mxfleet_name }}"]
  delegate_to: "{{ mxfleet_first }}"
  register: mxfleet_token
  until: mxfleet_token is succeeded
  retries: 15
  delay: 2
  changed_when: true
  no_log: true

- name: Join the fleet
  ansible.builtin.command:
    cmd: >-
      runuser -u mxfleet -- mxfleet cluster join --config /etc/mxfleet/mxfleet.toml
      --peer {{ hostvars[mxfleet_first].mxfleet_peer | quote }}
    stdin: "{{ mxfleet_token.stdout | default('') }}"
  throttle: 1
  changed_when: true
  no_log: true
  failed_when: false
  register: mxfleet_joined

- name: Show why the host could not join
  ansible.builtin.fail:
    msg: "{{ mxfleet_joined.stderr }}"
  when: mxfleet_joined.rc | default(0) != 0

- name: Start the new member
  ansible.builtin.import_tasks: start.yml
