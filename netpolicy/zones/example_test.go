package zones_test

import (
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy/zones"
)

const gateway = `
zone       trust  members
external   0      eth0
perimeter  50     dmz
bastion    60     10.2.0.9 within:perimeter
internal   100    lan

from       to         action      what
external   perimeter  forward     tcp/8443 to:10.2.0.5:443
external   perimeter  accept      tcp/8443
external   bastion    accept      tcp/22 limit:10/s log
bastion    internal   accept      tcp/22
internal   external   accept      all
internal   external   masquerade  all
`

// Only the bastion can reach the inside zone.
func Example() {
	fw, err := zones.Parse(gateway)
	if err != nil {
		fmt.Println(err)
		return
	}

	world := netip.MustParseAddr("203.0.113.7")
	bastion := netip.MustParseAddr("10.2.0.9")
	inside := netip.MustParseAddr("10.1.0.7")
	for _, p := range []zones.Packet{
		{In: "eth0", Out: "lan", Src: world, Dst: inside, Port: 22},
		{In: "eth0", Out: "dmz", Src: world, Dst: bastion, Port: 22},
		{In: "dmz", Out: "lan", Src: bastion, Dst: inside, Port: 22},
		{In: "eth0", Out: "lan", Src: bastion, Dst: inside, Port: 22}, // a spoofed source
		{In: "lan", Out: "eth0", Src: inside, Dst: world, Port: 443},
	} {
		fmt.Println(fw.Allowed(p))
	}
	// Output:
	// external > internal: drop: no rule
	// external > bastion: accept: external bastion accept tcp/22 limit:10/s log
	// bastion > internal: accept: bastion internal accept tcp/22
	// bastion > ?: drop: spoofed
	// internal > external: accept: internal external accept all, masqueraded
}

// Explain shows how a connection to a forwarded port is handled.
func ExampleFirewall_Explain() {
	fw, err := zones.Parse(gateway)
	if err != nil {
		fmt.Println(err)
		return
	}

	fmt.Print(fw.Explain(zones.Packet{
		In:   "eth0",
		Src:  netip.MustParseAddr("203.0.113.7"),
		Dst:  netip.MustParseAddr("198.51.100.1"),
		Port: 8443,
	}))

	fmt.Print(fw.Explain(zones.Packet{
		In:       "lan",
		Out:      "dmz",
		Src:      netip.MustParseAddr("10.1.0.7"),
		Dst:      netip.MustParseAddr("10.2.0.9"),
		Protocol: zones.Ping,
	}))
	// Output:
	// tcp/8443 from 203.0.113.7 (eth0) to 198.51.100.1 (this machine): accept
	//   forwarded to 10.2.0.5:443
	//   from external: behind eth0
	//   to perimeter: as the rule says
	//   by the rule: external perimeter accept tcp/8443
	// ping from 10.1.0.7 (lan) to 10.2.0.9 (dmz): reject
	//   from internal: behind lan
	//   to bastion: in 10.2.0.9
	//   no rule speaks of it
}

// A firewall built in Go prints in the format that Parse reads. The shop zone selects pods by label.
func ExampleNew() {
	shop, err := clusterparts.ParseSelector("app=shop")
	if err != nil {
		fmt.Println(err)
		return
	}

	fw, err := zones.New([]zones.Zone{
		{Name: "external", Interfaces: []string{"eth0"}},
		{Name: "pods", Trust: 50, Interfaces: []string{"veth*"}},
		{Name: "shop", Trust: 50, Pods: shop, Within: []string{"pods"}},
	}, []zones.Rule{
		{From: "external", To: "shop", Action: zones.Accept, Ports: []zones.Port{{First: 443}, {Protocol: clusterparts.UDP, First: 443}}},
		{From: zones.Host, To: zones.Any, Action: zones.Accept},
	})
	if err != nil {
		fmt.Println(err)
		return
	}

	fmt.Print(fw)
	// Output:
	// zone      trust  members
	// external  0      eth0
	// pods      50     veth*
	// shop      50     within:pods pods:app=shop
	//
	// from      to    action  what
	// external  shop  accept  tcp/443 udp/443
	// host      any   accept  all
}
