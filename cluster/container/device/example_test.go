package device_test

import (
	"fmt"
	"log"

	"github.com/clusterparts/clusterparts/cluster/container/device"
)

func Example() {
	var devices device.Inventory // for container.Config.Devices

	card := func(name string) device.Device {
		return device.Device{ID: name, Edits: device.Edits{
			Nodes: []device.Node{{Path: "/dev/dri/renderD128", HostPath: "/dev/dri/" + name}},
			Env:   map[string]string{"RENDER_DEVICE": "/dev/dri/renderD128"},
		}}
	}

	cards := []device.Device{card("renderD128"), card("renderD129")}
	offer, err := devices.Add(device.Resource{Name: "example.com/render", Devices: cards})
	if err != nil {
		log.Fatal(err)
	}

	cards[1].Unhealthy = true
	if err := offer.Update(cards); err != nil {
		log.Fatal(err)
	}

	offered, _ := devices.Resources()
	fmt.Println(offered["example.com/render"].CountHealthy())
	// Output: 1
}
