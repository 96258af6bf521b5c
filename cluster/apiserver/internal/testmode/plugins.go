package testmode

// Plugins has the admission plugins that a test can switch, and whether each is on in envtest.
var Plugins = map[string]bool{
	"DefaultIngressClass":                  true,
	"DefaultStorageClass":                  true,
	"DefaultTolerationSeconds":             true,
	"LimitRanger":                          true,
	"MutatingAdmissionWebhook":             true,
	"NamespaceLifecycle":                   true,
	"OwnerReferencesPermissionEnforcement": false,
	"PersistentVolumeClaimResize":          true,
	"PodSecurity":                          true,
	"Priority":                             true,
	"ResourceQuota":                        true,
	"RuntimeClass":                         true,
	"ServiceAccount":                       false,
	"StorageObjectInUseProtection":         true,
	"TaintNodesByCondition":                true,
	"ValidatingAdmissionWebhook":           true,
}

// HasPlugin reports whether an admission plugin is on. A server that is not bare has all its plugins on.
func (s Settings) HasPlugin(name string) bool {
	if s.Bare == nil {
		return true
	}
	if isOn, isNamed := s.Plugins[name]; isNamed {
		return isOn
	}

	// Nothing removes the finalizers of this plugin, so a claim would hold up the controller that deletes the claim.
	if name == "StorageObjectInUseProtection" && *s.Bare != (Controllers{}) {
		return false
	}

	return Plugins[name]
}

// Running returns the controllers that run.
func (s Settings) Running() Controllers {
	if s.Bare == nil {
		return Controllers{GarbageCollection: true, Namespaces: true, Sets: true, Pods: true}
	}
	return *s.Bare
}

// IsBare reports whether the controllers that have no switch are off.
func (s Settings) IsBare() bool { return s.Bare != nil }
