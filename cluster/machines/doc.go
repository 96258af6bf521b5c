// Package machines adds workers to a cluster when pods are pending, and removes them when they are idle, as Kubernetes'
// cluster autoscaler and cloud controller do. The package is an addon of package cluster:
//
//	cfg.Addons = append(cfg.Addons, machines.Addon(machines.Config{
//		Provider: cloud,
//		Groups: []machines.Group{
//			{Name: "small", Max: 100, Resources: scheduler.Resources{"cpu": 4000, "memory": 16 << 30}},
//		},
//	}))
//
// A [Provider] lists, creates and deletes the machines; [Processes] is an example. The addon deletes only machines that
// it has asked for, and never a machine that has the data of a claim or a volume.
// https://github.com/clusterparts/clusterparts/blob/main/docs/cluster/nodes.md is the guide.
package machines
