package contender

import "fmt"

// PlaceNode is a node to place pods on. All have 110 pods at most.
type PlaceNode struct {
	Name   string
	Zone   string // of three
	Disk   string // ssd or hdd
	Taint  bool   // dedicated=x:NoSchedule
	CPU    int64  // thousandths of a core
	Memory int64  // bytes
}

// PlacePod is a pod to place.
type PlacePod struct {
	Name      string
	App       string // its label app
	CPU       int64
	Memory    int64
	Disk      string // required disk type
	Tolerates bool   // the taint
	Spread    bool   // spread the app over zones, with a maximum skew of 5
	Apart     bool   // host anti-affinity within the app
}

// PlaceKinds are the kinds of pods that schedulers are compared with: see PlacePodOf.
var PlaceKinds = []string{"identical", "shapes", "different", "spread", "apart", "affine", "mixed"}

// PlaceNodeOf is the i-th node, with 4 to 64 cores.
func PlaceNodeOf(i int) PlaceNode {
	return PlaceNode{
		Name:   fmt.Sprintf("node-%05d", i),
		Zone:   fmt.Sprint("zone-", i%3),
		Disk:   []string{"ssd", "hdd"}[i/4%2],
		Taint:  i/8%4 == 0,
		CPU:    []int64{4_000, 16_000, 32_000, 64_000}[i%4],
		Memory: []int64{32, 64, 128, 256}[i%4] << 30,
	}
}

// PlacePodOf returns the i-th pod of a kind. The kinds are: all identical; 100 shapes; all different; 100 apps with
// zone spread, or with host anti-affinity; 100 shapes that select a disk type, half of which tolerate the taint; and
// 1,000 classes that mix all these.
func PlacePodOf(kind string, i int) PlacePod {
	p := PlacePod{Name: fmt.Sprintf("pod-%07d", i), App: "a", CPU: 100, Memory: 500 << 20}
	switch shape := int64(i * 37 % 100); kind {
	case "shapes":
		p.CPU, p.Memory = 50+10*shape, (128+16*(shape*37%100))<<20
	case "different":
		p.CPU, p.Memory = 50+int64(i*7919%1000), 128<<20+int64(i*104_729%(2<<30))
	case "spread", "apart":
		p.App, p.Spread, p.Apart = fmt.Sprint("a", shape), kind == "spread", kind == "apart"
	case "affine":
		p.CPU, p.Disk, p.Tolerates = 50+10*shape, []string{"ssd", "hdd"}[shape%2], shape%4 < 2
	case "mixed":
		class, name := i*7%1000, p.Name
		p = PlacePodOf([]string{"shapes", "spread", "apart", "affine"}[class%4], class/4%25)
		p.Name, p.Memory = name, int64(1+class/100)<<27
	}

	return p
}
