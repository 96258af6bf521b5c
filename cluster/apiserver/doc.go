// Package apiserver serves Kubernetes' API on a server of package cluster, so that kubectl, Helm, k9s and operators
// work with it.
//
//	server, err := apiserver.Open(apiserver.Config{Node: node, Listen: ":6443"})
//	...
//	admin := apiserver.User{Name: "ann", Groups: []string{"system:masters"}}
//	kubeconfig, err := server.Kubeconfig(ctx, admin, 24*time.Hour)
//
// Kubernetes' objects are a view of the cluster's rows. A set that a Go program puts is a Deployment in kubectl, and a
// Deployment from kubectl is a set for the program. [KindOf] serves the application's own tables too.
//
// Any number of servers may serve the API. All of them have the same objects with the same resource versions, so a
// client can continue a watch or a list on another server.
//
// The API is always served with TLS. Each request needs a user whose roles permit the request, except for health checks
// and the version. Writes from Go bypass roles, admission and finalizers.
//
// This server is not kube-apiserver, and is not certified as conformant. The server warns the client of each field that
// it ignores. https://github.com/clusterparts/clusterparts/blob/main/cluster/apiserver/docs/README.md lists what works.
//
// Package apitest runs the API inside a test, package cel checks the validation rules of custom resources, and package
// podtoken gives pods the tokens of their service accounts.
package apiserver
