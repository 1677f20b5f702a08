package debianlab

import "path/filepath"

// SSHKey returns the path of the private key with which the gateway can log in to the hosts as root.
func (l *LAN) SSHKey() string { return filepath.Join(l.dir, "id_ed25519") }
