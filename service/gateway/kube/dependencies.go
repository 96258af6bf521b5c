package kube

import "slices"

// Dependencies returns the sorted keys of the Secrets, ConfigMaps, Namespaces and services that [Translate] looks up
// for a snapshot, whether they exist or not. The key of a service is Key("Service", namespace, name). A snapshot
// without the other objects of these four kinds translates to the same routes, so a gateway needs no other Secrets.
//
// Dependencies calls neither Options.ExtendRoute nor Options.ExtendSpec, and does not know the services that these
// functions add. Dependencies takes as long as Translate, and fails only if the options are invalid.
func Dependencies(snapshot Snapshot, options Options) ([]string, error) {
	options.ExtendRoute, options.ExtendSpec = nil, nil
	t, err := translateAll(snapshot, options, true)
	if err != nil {
		return nil, err
	}

	var keys []string
	for id := range t.readers {
		switch id.kind {
		case kindSecret, kindConfigMap, kindNamespace, kindService:
			keys = append(keys, Key(id.kind, id.namespace, id.name))
		}
	}

	slices.Sort(keys)
	return keys, nil
}
