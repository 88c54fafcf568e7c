- name: Start the node, now and at boot
  ansible.builtin.systemd:
    name: mxfleet.service
    state: started
    enabled: true
