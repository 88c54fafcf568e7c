- name: Find out whether the package is installed
  ansible.builtin.command:
    cmd: dpkg-query --show --showformat ${db:Status-Status} mxfleet
  register: mxfleet_installed
  changed_when: false
  failed_when: mxfleet_installed.rc > 1
  check_mode: false

- name: Install the package
  when: mxfleet_installed.stdout != 'installed'
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ mxfleet_package }}"
        dest: /var/cache/mxfleet.deb
        mode: "0644"

    - name: Install the copy
      ansible.builtin.apt:
        deb: /var/cache/mxfleet.deb

- name: Write the configuration
  ansible.builtin.template:
    src: mxfleet.toml.j2
    dest: /etc/mxfleet/mxfleet.toml
    owner: root
    group: mxfleet
    mode: "0640"
    validate: mxfleet check-config %s
  register: mxfleet_config
