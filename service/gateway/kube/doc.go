// Package kube serves Gateway API and Ingress manifests with a [gateway.Gateway]. The package needs no API server and
// links no Kubernetes client: manifests may come from files, from a table of raftstore, or from a cluster.
//
// The package has three layers, each of which can be used alone:
//
//   - [Decode] turns a JSON manifest into an [Object], with the defaults and the validation of the API server.
//   - [Translate] is a pure function from objects and services to a [gateway.Spec] and the [Status] of each object.
//   - A [Controller] follows changes, sets the gateway's routes, and publishes each status once the gateway serves what
//     the status says.
//
// A program that has watches of both kinds of input needs only this:
//
//	gw, err := gateway.Open(gateway.Config{})
//	...
//	controller, err := kube.NewController(kube.Config{Gateway: gw, Options: kube.Options{ClassName: "public"}})
//	...
//	err = controller.Follow(ctx, objects.Watch, tracker.Watch)
//
// # What is read
//
// GatewayClass, Gateway, ListenerSet, HTTPRoute, GRPCRoute, TLSRoute, TCPRoute, UDPRoute, ReferenceGrant and
// BackendTLSPolicy of Gateway API 1.7, in both channels; Ingress and IngressClass; and the Secrets, ConfigMaps and
// Namespaces that those objects refer to. An address with a routability is invalid. A retry has 2 attempts by default.
//
// An invalid object affects no other object, and its last valid value stays in use. A field is never dropped silently:
//
//   - A rule with an ExtensionRef or ExternalAuth filter answers 500, and its route's status says so. The same holds
//     for the share of a backendRef with any filter but those for headers and URLRewrite, and for the routes of a
//     listener with filters. Use Options.ExtendRoute for authentication.
//   - TLS options, the labels and annotations in spec.infrastructure, and sessionPersistence by header are named in
//     [Controller.Warnings], and the object is served without them.
//   - No request that another controller would have checked reaches a backend unchecked. Most annotations of
//     ingress-nginx are honoured; https://github.com/clusterparts/clusterparts/blob/main/docs/parts/ingress-nginx.md
//     lists them. Any other annotation of a controller, on an Ingress or a route, and any attached policy of an unknown
//     kind makes its routes answer 500, unless it is known to be harmless, named in Options.Waive, or [Handled].
//   - A route that is invalid, or in conflict with a route of the other kind, does not leave its requests to other
//     routes if the route may guard those requests: by a filter, an unknown field, such an annotation or policy, or
//     Options.ExtendRoute. The guarded rules answer 500. Where a match cannot be read, they take more requests than
//     were written. If the route has a last valid value, only those rules answer 500 that would do so if they were
//     valid, that add a redirect or a change of the request's headers, or whose filters cannot be read.
//   - The last valid value of an Ingress answers 500 if the invalid value adds or changes a guard, or has a guard that
//     cannot be read. So do the paths that are new in an invalid Ingress with a guard.
//
// # Several teams
//
// By default the objects of all namespaces are merged, so whoever may write an Ingress can take over any host. With
// Options.Boundary, a host belongs to the namespace that had the host first. See [Boundary].
//
// # Where the specifications leave a choice
//
//   - An object without a creationTimestamp is younger than all objects that have a creationTimestamp. Objects of the
//     same age go by namespace/name.
//   - Regular expressions are RE2, must match the whole value, and come after all prefixes but "/". Each has the
//     size limit of [gateway.Match], and those of one object may have 200,000 instructions together.
//   - The older of two routes with the same match wins, even if only the younger one is guarded. The younger one then
//     gets a warning, and the condition PartiallyInvalid if its kind has conditions.
//   - Filters run in the order that [gateway.Route] gives, whatever their order in the manifest.
//   - A timeout of more than a minute also replaces the gateway's limits on silence for that rule. A timeout of 0s
//     lifts those limits.
//   - retry.attempts defaults to 2. POST and PATCH are not sent again once they may have arrived.
//   - A BackendTLSPolicy applies to HTTPRoutes, GRPCRoutes, Ingresses, mirrors, and TLSRoutes on listeners that
//     terminate TLS. A port with the appProtocol https or kubernetes.io/wss gets no HTTP requests without a policy. CA
//     certificates come from the key ca.crt of a ConfigMap or Secret.
//   - A Service with an ExternalName is followed only to Options.ExternalHosts.
//   - The Ingresses of a host are merged, and the oldest wins a tie. ImplementationSpecific means Prefix, but is a
//     prefix of characters in an Ingress that is guarded or written for ingress-nginx. A defaultBackend takes what is
//     left of the hosts that its Ingress names, and one defaultBackend takes all other hosts. A host gets the
//     certificate that its Ingress names.
package kube
