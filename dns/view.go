package dns

// View restricts the names that a client can see. A View must not be modified after it has been returned to a server.
type View struct {
	// Namespaces maps the visible namespaces to true. For the client, other namespaces do not exist, nor do their pods
	// and reverse names. nil: all are visible.
	Namespaces map[string]bool
}

// showsNamespace reports whether a namespace is visible. A nil View shows all.
func (v *View) showsNamespace(namespace string) bool {
	return !v.isRestricted() || v.Namespaces[namespace]
}

// isRestricted reports whether some namespaces may be hidden.
func (v *View) isRestricted() bool { return v != nil && v.Namespaces != nil }
