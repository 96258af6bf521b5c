// Package apiserver serves Kubernetes' API on a server of package cluster, so that kubectl, Helm, k9s and operators
// work with it.
//
//	server, err := apiserver.Open(apiserver.Config{Node: node, Listen: ":6443"})
//	kubeconfig, err := server.Kubeconfig(ctx, apiserver.User{Name: "ann", Groups: []string{"system:masters"}}, 24*time.Hour)
//
// The objects are a view of the cluster's rows: a set that Go puts is a Deployment in kubectl, and the other way round.
// [KindOf] shows the application's own tables too. Open it on any number of servers. They have the same objects with
// the same versions, so a watch or a list that has begun on one goes on on another.
//
// There is always TLS, and each request needs a user whose roles permit it, but for those of health and version. Writes
// from Go pass neither roles nor admission nor finalizers.
//
// It is not kube-apiserver, and not conformant. What a request asks for that has no effect comes back as a warning.
// https://github.com/clusterparts/clusterparts/blob/main/docs/kubernetes/README.md has the table of what works. Package
// apitest runs it inside a test, package cel checks the rules of custom resources, and package podtoken gives pods
// their service accounts.
package apiserver
