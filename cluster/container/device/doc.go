// Package device describes the devices that a node gives to containers, such as /dev/fuse or GPUs.
//
//	var devices device.Inventory
//	fuse := device.Edits{Nodes: []device.Node{{Path: "/dev/fuse"}}}
//	offer, err := devices.Add(device.Resource{
//		Name:    "example.com/fuse",
//		Devices: []device.Device{{ID: "0", Edits: fuse}, {ID: "1", Edits: fuse}},
//	})
//	rt, err := container.Open(container.Config{Dir: dir, Devices: &devices})
//
// The node then offers the scheduler as much of the resource as it has healthy devices. A container whose Requests have
// "example.com/fuse" gets that many devices, which no other pod gets until this pod has left the node. To let several
// pods share a device, list it several times under different IDs, as above.
//
// Package cdi fills an [Inventory] from the files of the Container Device Interface, and package plugin from
// Kubernetes' device plugins.
// https://github.com/clusterparts/clusterparts/blob/main/cluster/orchestrator/docs/workloads.md is the guide.
package device
