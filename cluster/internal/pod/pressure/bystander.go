package pressure

import "github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"

// isBystander reports whether a holder is within its request, and its growth does not explain the shortage. Such
// holders may fill a disk together, so it is their sum that has to be much of the room that is gone.
func (s *diskSearch) isBystander(h *holder) bool {
	if !s.isWithinRequest(h) {
		return false
	}
	if h.growth() <= s.trifle() {
		return true
	}

	var together int64
	for _, other := range s.holders {
		if s.isWithinRequest(other) {
			together += other.growth()
		}
	}

	gone := max(s.lost(), s.least-s.free)
	return together <= gone/4
}

// isWithinRequest judges a pod's inodes, for which it cannot ask, by its request for bytes.
func (s *diskSearch) isWithinRequest(h *holder) bool {
	if h.beyond <= 0 {
		return true
	}
	return !h.isClaim() && h.used <= s.shareOf(h.pods[0].Requests[poddisk.Resource])
}

func (h *holder) growth() int64 { return max(h.grown, h.regrown) }
