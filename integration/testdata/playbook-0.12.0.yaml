# The playbook of 0.12.0's manual, with a flag added as that manual advises.
- hosts: weft
  become: true
  gather_facts: false
  tasks:
    - name: Copy the package
      copy: {src: weft.deb, dest: /var/cache/weft.deb, mode: "0644"}
    - name: Install it
      apt: {deb: /var/cache/weft.deb}
    - name: Store the password, which the first run generates
      copy:
        content: "{{ lookup('password', 'weft.password', length=32, chars=['ascii_letters', 'digits']) }}"
        dest: /etc/weft.password
        mode: "0600"
      no_log: true
    - name: Launch
      command: weft launch --json --mtu 1380 --dns-ttl 7 --password-file /etc/weft.password {{ groups.weft[:3] | join(' ') }}
      register: launch
      changed_when: launch.rc == 0 and (launch.stdout | from_json).changed
    - name: Wait until the host is healthy
      command: weft doctor
      register: doctor
      until: doctor.rc == 0
      retries: 30
      delay: 2
      changed_when: false
