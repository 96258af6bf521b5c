package dns

// View restricts the names that a client can see. A View must not be modified after it has been returned to a server.
// Its functions are called concurrently, and must not block.
type View struct {
	// Namespaces maps the visible namespaces to true. For the client, other namespaces do not exist, nor do their pods
	// and reverse names. nil: all are visible.
	Namespaces map[string]bool

	// Shows is for namespaces that are costly to list. A namespace is visible only if both Namespaces and Shows admit
	// it. nil: Namespaces decides.
	Shows func(namespace string) bool

	// Forwards reports whether a name may go to a [Forwarder], its cache or a [Custom] source, whatever the query's
	// type. The name is in lower case with the trailing dot, and escaped as in a zone file: `a\.b.example.` has two
	// labels. Any other name gets NXDOMAIN, so that clients go on with their search list. A zone's CNAME that leads to
	// such a name is not followed. nil: all names may go there.
	Forwards func(name string) bool
}

// showsNamespace reports whether a namespace is visible. A nil View shows all.
func (v *View) showsNamespace(namespace string) bool {
	return v == nil || (v.Namespaces == nil || v.Namespaces[namespace]) && (v.Shows == nil || v.Shows(namespace))
}

// isRestricted reports whether some namespaces may be hidden.
func (v *View) isRestricted() bool { return v != nil && (v.Namespaces != nil || v.Shows != nil) }

// filtersNames reports whether some names may be kept from the forwarders.
func (v *View) filtersNames() bool { return v != nil && v.Forwards != nil }

// forwardsName reports whether a name may go to an asyncSource. A nil View lets all names go.
func (v *View) forwardsName(name string) bool { return !v.filtersNames() || v.Forwards(name) }
