// Package testmode has the settings of an API server that only package apitest may choose. On a cluster that has pods,
// these settings would hide the pods or drop guards.
package testmode

// Settings change the server for a test. The zero value changes nothing.
type Settings struct {
	// Bare is set for a server that only stores objects, as kube-apiserver does. Bare names the controllers that run
	// all the same.
	Bare *Controllers
	// Plugins switches Kubernetes' admission plugins on or off, by their names. A plugin that is not named is as in
	// envtest: ServiceAccount is off on a bare server, and kube-apiserver's other default plugins are on.
	Plugins map[string]bool
	// Access is set by the program that stands in for kube-apiserver.
	Access *Access
}

// Controllers has the fields of apitest.Controllers.
type Controllers struct {
	GarbageCollection bool
	Namespaces        bool
	Sets              bool
	Pods              bool
}

// Handle carries Settings through the exported API, without making their fields part of that API.
type Handle struct{ settings *Settings }

// Wrap is the inverse of [Unwrap].
func Wrap(s Settings) Handle { return Handle{&s} }

// Unwrap returns the zero Settings for the zero Handle.
func Unwrap(h Handle) Settings {
	if h.settings == nil {
		return Settings{}
	}
	return *h.settings
}
