package engine

// arrivalsPerWholeNodeJob is how rare a job for a whole node is assumed to be. At 100, a workload of shares alone lost
// 0.7 percentage points.
const arrivalsPerWholeNodeJob = 500

// priorRequests returns the pods that Packing expects although none like them has arrived. Without any request for a
// device, all placements would look alike, and pods would take the CPU and memory that devices need. Without any for
// whole devices, shares would be scattered over all idle nodes.
func (e *Engine) priorRequests(workload []workloadEntry, nodeSet int16) (prior []workloadEntry) {
	arrivals, shares := 0, false
	for _, p := range workload {
		if p.Devices > 0 {
			return nil
		}
		arrivals, shares = arrivals+p.Count, shares || p.Share > 0
	}

	size := e.typicalNodeSize()
	if e.opts.Objective != Packing || arrivals == 0 || size.Devices == 0 {
		return nil
	}

	node := size.nearlyWholeRequest()
	node.NodeSet = nodeSet
	if jobs := arrivals / arrivalsPerWholeNodeJob; jobs > 0 {
		prior = append(prior, workloadEntry{node, jobs})
	}

	if !shares {
		n := int32(node.Devices)
		prior = append(prior, workloadEntry{
			packingRequest{CPU: node.CPU / n, Memory: node.Memory / n, Devices: 1, NodeSet: nodeSet},
			arrivals,
		})
	}

	return prior
}

// typicalNodeSize returns the size of the nodes that together have the most devices, or zero if none has any.
func (e *Engine) typicalNodeSize() (typical nodeRemainder) {
	devices := map[nodeRemainder]int{}
	for _, n := range e.byName {
		size := e.packing.remainderFromAmounts(n.allocatableOf)
		// Machines of one kind differ a little.
		size.CPU, size.Memory = roundDownCoarsely(size.CPU), roundDownCoarsely(size.Memory)
		devices[size] += int(size.Devices)
		if devices[size] > devices[typical] {
			typical = size
		}
	}

	return typical
}
