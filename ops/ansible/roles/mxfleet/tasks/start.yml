- name: Start the node, now and at boot
  ansible.builtin.systemd:
    name: "{{ item }}"
    state: started
    enabled: true
    daemon_reload: "{{ mxfleet_socket is changed }}"
  loop: [mxfleet.socket, mxfleet.service]
