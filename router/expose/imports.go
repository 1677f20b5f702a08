package expose

import "weft/router/expose/forwarder"

// Import is a TCP port that this host imports.
type Import struct {
	At        string // NAME:PORT
	Namespace string // the key of the namespace in which it listens
	Port      uint16
	Server    string                // HOST:PORT
	Backends  forwarder.BackendList // has the addresses from which it connects
}

// Imports returns the imported TCP ports.
func (e *Exposer) Imports() (imports []Import) {
	for _, i := range e.currentSettings().Imported {
		if !i.UDP {
			imports = append(imports,
				Import{i.meshPort(), i.namespaceKey(), i.Port, i.To, e.currentBackends(i.forwardSpec())})
		}
	}
	return imports
}
