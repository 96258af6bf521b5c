package pressure

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddisk"
)

// history is what the searches remember until a shortage of a disk ends.
type history struct {
	since  time.Time         // of the first search, or of the last eviction
	tracks map[string]*track // by holder.id
	blamed string            // the key of the claim that is the cause, or ""
}

type track struct {
	before int64 // what the holder had at the census
	lowest int64 // the least that it has had during the shortage; -1: take the next count
	// isStopped means that a claim has lost a pod, or has been without one. Only further growth then costs it a pod, so
	// that one can come to clean up.
	isStopped bool
}

// diskSearch is one search for the cause of a shortage of bytes or of inodes.
type diskSearch struct {
	*shortage
	disk     *disk
	unit     poddisk.Unit
	resource string // by which pods request the unit, or ""
	holders  []*holder
}

// listDiskSearches has the bytes of each disk before its inodes.
func (m *Monitor) listDiskSearches() (searches []search) {
	add := func(signal evictions.Signal, s *diskSearch) {
		find := func(ctx context.Context, pods []Pod) *cause { return m.findDiskCause(ctx, s, pods) }
		searches = append(searches, search{s.shortage, signal, find})
	}

	ofBytes, ofInodes := evictions.NodeBytes, evictions.NodeInodes
	for _, d := range m.disks {
		add(ofBytes, &diskSearch{shortage: d.bytes, disk: d, unit: poddisk.Bytes, resource: poddisk.Resource})
		add(ofInodes, &diskSearch{shortage: d.inodes, disk: d, unit: poddisk.Inodes})
		ofBytes, ofInodes = evictions.OtherBytes, evictions.OtherInodes
	}

	return searches
}

// findDiskCause counts only what the pods and the claims have on this disk.
func (m *Monitor) findDiskCause(ctx context.Context, s *diskSearch, pods []Pod) *cause {
	s.isUndecided = s.disk.isFreeing && !s.isSevere()
	if s.isUndecided {
		return nil
	}

	if s.tracks == nil {
		s.since = time.Now()
	}
	s.holders = m.countHolders(s.disk, pods, s.since)
	s.awaitCounts(ctx)

	if found := s.findPodOverLimit(); found != nil {
		return found
	}

	blamedBefore := s.blamed
	found := s.decide()
	if s.blamed != "" && s.blamed != blamedBefore {
		m.cfg.Logger.Warn("a claim fills the disk", "claim", s.blamed, "dir", s.disk.dir)
	}

	return found
}

func (s *diskSearch) awaitCounts(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, countPatience)
	defer cancel()

	tracks := map[string]*track{}
	for _, h := range s.holders {
		h.count = h.await(ctx)
		h.used = s.unit.Of(h.count.ByDevice[s.disk.device])
		h.beyond = h.used - s.requestOf(h)
		s.isUndecided = s.isUndecided || h.count.IsPartial
		tracks[h.id] = s.trackGrowth(h)
	}

	s.tracks = tracks
}

// requestOf grants a claim the same share of the disk's inodes as of its bytes.
func (s *diskSearch) requestOf(h *holder) int64 {
	if h.claim == nil {
		return h.pods[0].Requests[s.resource]
	}
	if h.claim.IsImage {
		return h.used
	}

	return s.shareOf(h.claim.Size)
}

// shareOf converts a request for bytes to the unit of the search.
func (s *diskSearch) shareOf(bytes int64) int64 {
	share := min(float64(bytes)/float64(max(s.disk.size.Bytes, 1)), 1)
	return int64(share * float64(s.unit.Of(s.disk.size)))
}

// lost returns the room that the disk has lost since its census.
func (s *diskSearch) lost() int64 {
	return max(s.unit.Of(s.disk.used)-s.unit.Of(s.disk.census.used), 0)
}

func (s *diskSearch) trackGrowth(h *holder) *track {
	t := s.tracks[h.id]
	if t == nil {
		t = &track{lowest: -1}
	}

	if t.lowest < 0 && !t.isStopped {
		t.before = s.disk.census.recall(h, s.unit, s.lost()+s.least)
	}
	h.grown = h.used - t.before
	if h.count.IsPartial {
		return t
	}

	t.isStopped = t.isStopped || len(h.pods) == 0
	if t.lowest < 0 || h.used < t.lowest || len(h.pods) == 0 {
		t.lowest = h.used
	}

	h.regrown = h.used - t.lowest
	return t
}

// findPodOverLimit returns one that has to go anyway, and may have been faster than the watch of its limits.
func (s *diskSearch) findPodOverLimit() *cause {
	for _, h := range s.holders {
		if h.claim != nil || h.used <= s.trifle() {
			continue
		}
		if excess := h.pods[0].Account.Excess(h.count); excess != nil {
			return &cause{pod: h.pods[0].Pod, why: excess.Message}
		}
	}

	return nil
}

// findLargest returns the holder with the highest figure, or nil if none is above floor.
func (s *diskSearch) findLargest(floor int64, figure func(*holder) int64) (largest *holder) {
	for _, h := range s.holders {
		if figure(h) > floor {
			largest, floor = h, figure(h)
		}
	}
	return largest
}

func (h *holder) isClaim() bool { return h != nil && h.claim != nil }

// findGrower returns the holder that has taken the room since the census, or nil if none has taken much of it.
func (s *diskSearch) findGrower(furthest *holder) *holder {
	grower := s.findLargest(max(s.trifle(), s.lost()/4), func(h *holder) int64 {
		if h.isClaim() {
			return h.grown
		}
		return min(h.grown, h.beyond)
	})

	if grower != nil && furthest.isClaim() && s.answersFor(furthest, grower) {
		return furthest
	}

	return grower
}

// decide follows a kubelet's order, unless one pod or claim has taken the room, or a claim is furthest beyond its
// request. To evict the neighbours would then only feed the cause.
func (s *diskSearch) decide() *cause {
	furthest := s.findLargest(s.trifle(), func(h *holder) int64 { return h.beyond })
	grower := s.findGrower(furthest)
	hog := s.findHog(s.holders, s.lost())

	var causes []*cause
	s.blamed = ""
	switch {
	case hog != nil:
		causes = append(causes, s.stop(hog))
	case grower.isClaim():
		s.blamed = grower.claim.Key
		isWorse := func(h *holder) bool { return h.beyond >= max(s.least, grower.beyond) }
		causes = append(causes, s.findPod(grower, isWorse), s.stopGrownClaim(grower))
	case !furthest.isClaim():
		causes = append(causes, s.findPod(grower, func(*holder) bool { return true }))
	case grower != nil:
		causes = append(causes, s.findPod(grower, func(h *holder) bool { return h == grower }))
	default:
		if furthest.claim.Size > 0 && furthest.beyond >= s.least && !s.isUndecided {
			s.blamed = furthest.claim.Key
			causes = append(causes, s.stopLargeClaim(furthest))
		}
		endsShortage := func(h *holder) bool { return s.isSevere() && h.beyond >= s.least }
		causes = append(causes, s.findPod(nil, endsShortage))
	}

	found := s.chooseCause(append(causes, s.stopGrowth(false), s.stopGrowth(true)))
	if found != nil && found.claim != nil {
		found.claim.isStopped, found.claim.lowest = true, -1
		s.since = time.Now()
	}

	return found
}

// chooseCause returns the first that is not critical. A critical one goes only in a severe shortage.
func (s *diskSearch) chooseCause(causes []*cause) *cause {
	causes = slices.DeleteFunc(causes, func(c *cause) bool { return c == nil })
	for _, c := range causes {
		if !IsCritical(c.pod) {
			return c
		}
	}

	if len(causes) == 0 || !s.isSevere() {
		return nil
	}

	return causes[0]
}

// findPod returns one of the candidates whose eviction frees room, or stops the grower. grower may be nil.
func (s *diskSearch) findPod(grower *holder, isCandidate func(*holder) bool) *cause {
	var pods []Pod
	byKey := map[string]*holder{}
	unexplained := s.unit.Of(s.disk.used)
	for _, h := range s.holders {
		unexplained -= h.used
		if h.isClaim() || h.pods[0].KeepFiles && h != grower {
			continue
		}

		if isCandidate(h) && !s.isBystander(h) {
			pods = append(pods, h.pods[0])
			byKey[h.pods[0].Key()] = h
		}
	}

	use := func(p Pod) int64 { return byKey[p.Key()].used }
	found := s.findVictim(pods, s.resource, use, func(int64) string { return "" })
	if found == nil {
		return nil
	}

	// A holder of very many files may turn out to be the cause, unless all that is not counted yet is less than this.
	h := byKey[found.pod.Key()]
	if s.isUndecided && !h.count.IsPartial && h != grower && h.used < unexplained {
		return nil
	}

	found.why = s.explain(h)
	return found
}

// stopGrownClaim concerns the claim that has taken the room. Within its request it may take half of what the node keeps
// free. An image takes its room when it is made, which no eviction changes.
func (s *diskSearch) stopGrownClaim(h *holder) *cause {
	isEntitled := h.beyond <= 0 && !s.isSevere()
	isQuiet := s.tracks[h.id].isStopped && h.regrown <= s.trifle()
	if isEntitled || isQuiet || h.claim.IsImage {
		return nil
	}
	return s.stop(h)
}

// stopLargeClaim concerns a claim without whose excess there would be no shortage, but that was not seen to grow. It
// may only be waiting for room.
func (s *diskSearch) stopLargeClaim(h *holder) *cause {
	if !s.isSevere() || s.tracks[h.id].isStopped {
		return nil
	}
	return s.stop(h)
}

// stopGrowth keeps the rest of the room in a severe shortage, so priority does not count. Any growth of a claim counts
// if it has been stopped before, or on a full disk, where it comes out of the store's reserve. Bystanders stay.
func (s *diskSearch) stopGrowth(ofCritical bool) *cause {
	h := s.findLargest(0, func(h *holder) int64 {
		switch {
		case len(h.pods) == 0 || IsCritical(h.chooseWriter()) != ofCritical || s.isBystander(h):
			return 0
		case !h.isClaim():
			return min(h.regrown, h.beyond) - s.trifle()
		case s.free < s.trifle() || s.tracks[h.id].isStopped:
			return h.regrown
		}
		return h.regrown - s.trifle()
	})

	if h == nil || !s.isSevere() {
		return nil
	}

	return s.stop(h)
}

// stop returns nil for a claim to which no pod can write.
func (s *diskSearch) stop(h *holder) *cause {
	if len(h.pods) == 0 {
		return nil
	}

	found := &cause{pod: h.chooseWriter(), why: s.explain(h)}
	if h.isClaim() {
		found.claim = s.tracks[h.id]
	}

	return found
}

// explain says what the holder used, and what the node lacked.
func (s *diskSearch) explain(h *holder) string {
	largest := ""
	if len(h.count.ByDevice) == 1 { // otherwise that part may lie on another disk
		largest = h.count.DescribeLargest(s.unit)
	}

	used := fmt.Sprintf("it had %s%d files%s", atLeast(h.count), h.used, largest)
	free, least := fmt.Sprint(s.free, " inodes"), fmt.Sprint(s.least)
	if s.shortage == s.disk.bytes {
		used = fmt.Sprintf("it used %s%s of the disk%s, %s",
			atLeast(h.count), formatBytes(h.used), largest, describeRequest(s.requestOf(h)))
		free, least = formatBytes(s.free), formatBytes(s.least)
	}
	if h.isClaim() {
		used = h.describeClaim(s.unit)
	}

	return fmt.Sprintf("%s; the node had %s free on %s, and needs %s", used, free, s.disk.name, least)
}

func atLeast(count *poddisk.Count) string {
	if count.IsPartial {
		return "at least "
	}
	return ""
}

func describeRequest(bytes int64) string {
	if bytes > 0 {
		return "with a request of " + formatBytes(bytes)
	}
	return "without a request"
}
