// Package ingress brings requests from outside into a cluster. It runs a gateway on each server that has this addon,
// and on the workers that [Config].Workers selects.
//
//	cfg.Addons = append(cfg.Addons, ingress.Addon(ingress.Config{})) // ports 80 and 443
//	node, err := cluster.Open(cfg)
//	...
//	_, err = node.Routes.Put(ctx, "default/shop", workload.Route{Hosts: []string{"shop.example.com"}, Service: "web"})
//	status, err := node.WaitServing(ctx, "Route", "default/shop")
//
// The gateways serve the rows of Tables.Routes, and the Ingresses and objects of the Gateway API that Apply has stored.
// Each gateway is a Gateway of package service/gateway, and package service/gateway/kube translates the objects for it.
// Requests go straight to the pods. A pod gets its signal to stop only when no gateway sends requests to the pod any
// more, so no request fails during a rollout.
//
// A gateway saves its routes, and serves them after a restart without a majority. With [Config].HoldPorts a restart
// refuses no connection.
//
// Certificates come from Secrets. With [Config].ACME the cluster orders the certificates, once for all nodes, and
// renews them.
//
// One node, which is elected in the store, writes the status of each object once all gateways serve the object.
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/networking.md is the guide.
package ingress
