package engine

import (
	"math"
	"math/bits"
	"math/rand/v2"
)

// The weights of the model were tuned on variations of one trace (more shares, more multi-GPU jobs, more pods without a
// GPU, pods that require a GPU model), once and not for each trace. Without prices, nodes that a third of the pods
// required went to other pods (90.8 instead of 95.8 % allocated at full load), and eight-GPU jobs starved.
const (
	fillWeight    = 4
	nodeTypePrice = 4
	groupPrice    = 8
	groupPower    = 4 // keeps a size group cheap while supply is sufficient
	fillTrials    = 7
	trialLength   = 120

	maxSharedDevices = 6
	maxCachedValues  = 1 << 18
)

// nodeRemainder is the unallocated part of a node.
type nodeRemainder struct {
	CPU, Memory int32
	NodeType    int16                   // nodes of one type pass the same static filters
	Devices     int16                   // completely idle devices
	Shares      [maxSharedDevices]int16 // free thousandths of the other devices, largest first
}

// packingRequest is a pod's request as the model sees it.
type packingRequest struct {
	CPU, Memory int32
	Devices     int16 // whole devices
	Share       int16 // thousandths of one more device
	NodeSet     int16 // identifies the node types that the pod may use
}

func (d *packingRequest) deviceMilli() float64 {
	return float64(int32(d.Devices)*WholeDevice + int32(d.Share))
}

// workloadEntry is a request and the number of pods that made it.
type workloadEntry struct {
	packingRequest
	Count int
}

func (f *nodeRemainder) idleMilli() int32 {
	n := int32(f.Devices) * WholeDevice
	for _, p := range f.Shares {
		n += int32(p)
	}
	return n
}

// fitsRequest reports whether the devices, CPU and memory suffice.
func (f *nodeRemainder) fitsRequest(d *packingRequest) bool {
	if f.CPU < d.CPU || f.Memory < d.Memory || f.Devices < d.Devices {
		return false
	}
	return d.Share == 0 || f.Devices > d.Devices || f.Shares[0] >= d.Share
}

// countCopies returns how often a request for whole devices fits, ignoring its share.
func (f *nodeRemainder) countCopies(d *packingRequest) int32 {
	n := int32(f.Devices / d.Devices)
	if d.CPU > 0 {
		n = min(n, f.CPU/d.CPU)
	}
	if d.Memory > 0 {
		n = min(n, f.Memory/d.Memory)
	}
	return n
}

// afterPlacing returns the remainder after placing d. Its share goes to a device with deviceFree thousandths left;
// WholeDevice selects an idle one.
func (f nodeRemainder) afterPlacing(d *packingRequest, deviceFree int16) nodeRemainder {
	f.CPU -= d.CPU
	f.Memory -= d.Memory

	f.Devices -= d.Devices
	if d.Share == 0 {
		return f
	}

	left, at := deviceFree-d.Share, maxSharedDevices-1 // if Shares is full, the smallest is dropped
	if deviceFree == WholeDevice {
		f.Devices--
	} else {
		for at = 0; f.Shares[at] != deviceFree; at++ {
		}
	}

	if f.Shares[at] > left && deviceFree == WholeDevice {
		return f
	}

	f.Shares[at] = left
	for ; at > 0 && f.Shares[at] > f.Shares[at-1]; at-- {
		f.Shares[at], f.Shares[at-1] = f.Shares[at-1], f.Shares[at]
	}

	for ; at < maxSharedDevices-1 && f.Shares[at] < f.Shares[at+1]; at++ {
		f.Shares[at], f.Shares[at+1] = f.Shares[at+1], f.Shares[at]
	}

	return f
}

// placeTightest places a request on the fullest device that fits, if there is one. The caller has checked CPU and
// memory.
func (f *nodeRemainder) placeTightest(d *packingRequest) bool {
	if f.Devices < d.Devices {
		return false
	}

	if d.Share > 0 {
		at := 0
		for at < maxSharedDevices && f.Shares[at] >= d.Share {
			at++
		}

		at--
		if at < 0 {
			if f.Devices == d.Devices {
				return false
			}
			*f = f.afterPlacing(d, WholeDevice)
			return true
		}

		f.Shares[at] -= d.Share
		for ; at < maxSharedDevices-1 && f.Shares[at] < f.Shares[at+1]; at++ {
			f.Shares[at], f.Shares[at+1] = f.Shares[at+1], f.Shares[at]
		}
	}

	f.CPU -= d.CPU
	f.Memory -= d.Memory
	f.Devices -= d.Devices
	return true
}

// sizeGroups is the number of request sizes that are priced: any amount, one whole device, two, up to four, up to
// eight, and more.
const sizeGroups = 6

func sizeGroupOf(devices int16) int { return 1 + min(bits.Len16(uint16(devices-1)), sizeGroups-2) }

// perSizeGroup holds one number for each size group.
type perSizeGroup [sizeGroups]float32

// remainderValue is the model's assessment of a nodeRemainder.
type remainderValue struct {
	Waste  float32 // fragmentation plus the weighted expected idle amount
	Usable perSizeGroup
}

// packingModel values the remainder of a node by how useful it would be to future pods, assuming that they resemble
// past ones. It considers CPU, memory and one device resource (GPUs), whose allocation it maximizes. The cost of a
// placement has three terms, all in thousandths of a device.
//
// Fragmentation is the idle amount that an average pod could not use (Weng et al., Beware of Fragmentation, USENIX ATC
// 2023).
//
// Expected idle is the amount that stays idle once the node has been filled, averaged over a few simulated arrival
// sequences.
//
// Prices make something that certain pods require, a node type or several whole devices on one node, expensive as it
// becomes scarce. sizePrices does the same for nodes that large requests fit on.
type packingModel struct {
	fragmentationOnly bool
	pods              []workloadEntry
	requestedMilli    float64   // by all of them together
	frequency         []float32 // for each element of pods: its fraction of all arrivals
	groupFrequency    [sizeGroups]float32
	allowed           [][]byte // by node type and node set
	trials            [fillTrials][trialLength]packingRequest
	minRequest        packingRequest // the minimum of each field over the pods that request devices
	cache             map[nodeRemainder]remainderValue

	supply      [][sizeGroups]float64 // by node type: usable amount on all nodes
	demand      [][sizeGroups]float64 // by node set: fraction of the total requested amount
	price       []perSizeGroup        // by node type
	pricesStale bool
}

// newPackingModel trains a model on a workload whose node sets are numbered from 0 to sets-1.
func newPackingModel(pods []workloadEntry, sets int, fragmentationOnly bool) *packingModel {
	m := &packingModel{
		fragmentationOnly: fragmentationOnly,
		cache:             map[nodeRemainder]remainderValue{},
		demand:            make([][sizeGroups]float64, sets),
	}

	count, asked := 0, 0.0
	for i := range pods {
		count += pods[i].Count
		asked += float64(pods[i].deviceMilli() * float64(pods[i].Count))
	}

	m.pods, m.requestedMilli = pods, asked
	m.minRequest = packingRequest{CPU: math.MaxInt32, Memory: math.MaxInt32, Share: WholeDevice}

	for i := range pods {
		p := &pods[i]
		part := float32(p.Count) / float32(count)
		m.frequency = append(m.frequency, part)

		if asks := p.deviceMilli() * float64(p.Count) / max(asked, 1); asks > 0 {
			m.demand[p.NodeSet][0] += asks
			m.minRequest.CPU, m.minRequest.Memory = min(m.minRequest.CPU, p.CPU), min(m.minRequest.Memory, p.Memory)
			if p.Devices == 0 {
				m.minRequest.Share = min(m.minRequest.Share, p.Share)
			}

			if p.Devices > 0 {
				g := sizeGroupOf(p.Devices)
				m.demand[p.NodeSet][g] += asks
				m.groupFrequency[g] += part
			}
		}
	}

	random := rand.New(rand.NewPCG(1, uint64(count)))
	for t := range m.trials {
		for i := range m.trials[t] {
			if count == 0 {
				break
			}
			n, at := random.IntN(count), 0
			for ; n >= pods[at].Count; at++ {
				n -= pods[at].Count
			}
			m.trials[t][i] = pods[at].packingRequest
		}
	}

	return m
}

// addNodeType registers a node type and returns its ID. allowed is nonzero for each node set that includes the type.
func (m *packingModel) addNodeType(allowed []byte) int16 {
	m.allowed, m.supply, m.price = append(m.allowed, allowed), append(m.supply, [sizeGroups]float64{}), append(m.price,
		perSizeGroup{})
	return int16(len(m.allowed) - 1)
}

func (m *packingModel) allowsNodeType(set int16, nodeType int) bool {
	return m.allowed[nodeType][set] != 0
}

// cachedValue returns the value of a remainder, computing it on first use.
func (m *packingModel) cachedValue(f nodeRemainder) remainderValue {
	if f.Devices == 0 && f.Shares[0] == 0 {
		return remainderValue{}
	}

	f.CPU, f.Memory = roundDownCoarsely(f.CPU), roundDownCoarsely(f.Memory)
	if w, ok := m.cache[f]; ok {
		return w
	}

	if len(m.cache) >= maxCachedValues {
		clear(m.cache)
	}

	w := m.computeValue(&f)
	m.cache[f] = w
	return w
}

// roundDownCoarsely rounds down by about 2 percent, so that similar remainders share a cache entry.
func roundDownCoarsely(n int32) int32 { return n &^ (1<<max(bits.Len32(uint32(n))-6, 0) - 1) }

func (m *packingModel) computeValue(f *nodeRemainder) (w remainderValue) {
	idle := float32(f.idleMilli())
	parts := idle - float32(float32(f.Devices)*WholeDevice)
	w.Usable[0] = idle
	for i := range m.pods {
		p := &m.pods[i].packingRequest
		if p.Devices == 0 && p.Share == 0 || !m.allowsNodeType(p.NodeSet, int(f.NodeType)) || f.CPU < p.CPU ||
			!f.fitsRequest(&packingRequest{Devices: p.Devices, Share: p.Share}) {
			w.Waste += float32(m.frequency[i] * idle)
		} else if p.Devices > 0 {
			w.Waste += float32(m.frequency[i] * parts)
		} else {
			waste := parts
			for _, left := range f.Shares {
				if left < p.Share {
					break
				}
				waste -= float32(left)
			}
			w.Waste += float32(m.frequency[i] * waste)
		}

		if p.Devices > 0 && p.Devices <= f.Devices {
			n, g := f.countCopies(p), sizeGroupOf(p.Devices)
			w.Usable[g] += float32(m.frequency[i] / m.groupFrequency[g] * float32(n*int32(p.Devices)*WholeDevice))
		}
	}

	if !m.fragmentationOnly {
		w.Waste += float32(fillWeight * m.expectedIdle(f))
	}

	return w
}

// expectedIdle returns the average amount that stays idle after pods have arrived until no more fit.
func (m *packingModel) expectedIdle(f *nodeRemainder) float32 {
	sum, allowed := int32(0), m.allowed[f.NodeType]
	for t := range m.trials {
		q := *f
		for i := 0; i < trialLength && !m.isExhausted(&q); i++ {
			for ; i < trialLength; i++ {
				p := &m.trials[t][i]
				if q.CPU >= p.CPU && q.Memory >= p.Memory && allowed[p.NodeSet] != 0 && q.placeTightest(p) {
					break
				}
			}
		}

		sum += q.idleMilli()
	}

	return float32(sum) / fillTrials
}

// isExhausted reports whether no pod of the workload could use a device of this remainder.
func (m *packingModel) isExhausted(f *nodeRemainder) bool {
	return f.CPU < m.minRequest.CPU || f.Memory < m.minRequest.Memory ||
		f.Devices == 0 && f.Shares[0] < m.minRequest.Share
}

// addSupply adds a node's remainder to the cluster's supply (delta 1) or removes it (delta -1).
func (m *packingModel) addSupply(f nodeRemainder, delta float64) {
	if m.fragmentationOnly {
		return
	}
	for g, n := range m.cachedValue(f).Usable {
		m.supply[f.NodeType][g] += float64(delta * float64(n))
	}
	m.pricesStale = true
}

// idleSupply returns the idle amount of all nodes.
func (m *packingModel) idleSupply() (idle float64) {
	for k := range m.supply {
		idle += m.supply[k][0]
	}
	return idle
}

// pricesFor returns the current prices on a node type. They are valid until the next addSupply.
func (m *packingModel) pricesFor(nodeType int16) *perSizeGroup {
	if m.pricesStale {
		m.pricesStale = false
		m.updatePrices()
	}
	return &m.price[nodeType]
}

func (m *packingModel) updatePrices() {
	if m.fragmentationOnly {
		return
	}

	idle := m.idleSupply()
	clear(m.price)
	for g := range sizeGroups {
		for set, want := range m.demand {
			if want[g] == 0 {
				continue
			}

			has := 0.0
			for k := range m.supply {
				if m.allowsNodeType(int16(set), k) {
					has += m.supply[k][g]
				}
			}

			scarcity := float32(want[g] * idle / max(has, 1)) // 1: the expected demand equals the supply
			for k := range m.price {
				if m.allowsNodeType(int16(set), k) {
					m.price[k][g] += scarcity
				}
			}
		}

		for k := range m.price {
			if p := min(m.price[k][g], 1); g == 0 {
				m.price[k][g] = nodeTypePrice * p
			} else {
				m.price[k][g] = groupPrice * float32(raiseBySquaring(float64(p), groupPower))
			}
		}
	}
}

// raiseBySquaring returns x to the nth power, where n is a power of two. The last bits of math.Pow's result may depend
// on the architecture.
func raiseBySquaring(x float64, n int) float64 {
	for ; n > 1; n /= 2 {
		x *= x
	}
	return x
}

// placementCost returns the cost of changing a node from one value to another at the given prices.
func placementCost(from, to *remainderValue, prices *perSizeGroup) float32 {
	cost := to.Waste - from.Waste
	for g, p := range prices {
		cost += float32(p * (from.Usable[g] - to.Usable[g]))
	}
	return cost
}
