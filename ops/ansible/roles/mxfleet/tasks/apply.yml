# The copies are temporary, so that a run with --check can make them, too.
- name: Apply temporary copies
  check_mode: false
  block:
    - name: Create a temporary folder
      ansible.builtin.tempfile:
        state: directory
      register: mxfleet_folder
      changed_when: false

    - name: Copy the file and its recipient lists
      ansible.builtin.copy:
        src: "{{ item | regex_replace('/+$', '') }}"
        dest: "{{ mxfleet_folder.path }}/"
        mode: "0600"
      loop: "{{ [mxfleet_file, mxfleet_lists] | select | list }}"
      changed_when: false
      diff: false

    - name: Run mxfleet apply
      ansible.builtin.command:
        cmd: >-
          mxfleet --output json apply {{ mxfleet_file | basename | quote }}
          {{ '--prune --yes' if mxfleet_prune | bool else '' }}
          {{ '--dry-run' if ansible_check_mode else '' }}
        chdir: "{{ mxfleet_folder.path }}"
      register: mxfleet_applied
      failed_when: mxfleet_applied.rc not in [0, 3]
      changed_when: mxfleet_applied.rc in [0, 3] and (mxfleet_applied.stdout | from_json).changed > 0

    - name: Show the differences
      ansible.builtin.debug:
        msg: "{{ (mxfleet_applied.stdout | from_json).differences }}"
      when: ansible_check_mode and mxfleet_applied is changed
  always:
    - name: Remove the temporary folder
      ansible.builtin.file:
        path: "{{ mxfleet_folder.path }}"
        state: absent
      when: mxfleet_folder.path is defined
      changed_when: false
