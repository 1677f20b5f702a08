package attach

import "strings"

// isPod reports whether the attachment is a Kubernetes pod, which the CNI plugin names POD.NAMESPACE.
func (a *attachment) isPod() bool { return a.runtime() == RuntimeCNI && strings.Contains(a.Name, ".") }
