package membership

import (
	"bytes"
	"maps"
	"net/netip"
	"time"
)

const (
	attributesWait  = 2 * time.Second  // a new member stays hidden for this long while its attributes are missing
	nameClaimWindow = 30 * time.Second // how long after its start a member may claim its name from a live boot
	conflictAfter   = 15 * time.Second // an older boot of our name that stays up this long is a second node
	unknownBootTTL  = time.Minute      // how long messages about a boot unknown to memberlist are retained
	maxUnknownBoots = 1024
	recentIntentAge = time.Minute // older intents leave the view hash, and spread only by periodic push/pull
)

// swimState is the state of a boot in memberlist's failure detector.
type swimState uint8

const (
	swimUnknown swimState = iota
	swimUp
	swimDown
)

// boot is one start of a member. There is one for each member in each view, so it is kept small.
type boot struct {
	wire string // name~boot

	swim            swimState
	suspect         bool
	leftGracefully  bool // memberlist's dead message came from the member itself
	hasExited       bool // it went down because witnesses found its process gone
	conflictCounted bool // already counted as a second node with our name
	intentKind      intentKind

	intentSeq       uint64
	intentAt        time.Time // when the intent was created, by the local clock
	intentSignature string
	since           time.Time // when swim last changed
	addr            netip.AddrPort
	meta            nodeMeta

	rev          uint64    // revision of raw
	raw          []byte    // encoded attributes
	missingSince time.Time // since when meta.rev has been newer than rev; otherwise zero
}

func (b *boot) memberName() string { return b.wire[:len(b.wire)-1-bootLen] }
func (b *boot) bootID() string     { return b.wire[len(b.wire)-bootLen:] }

func (b *boot) attributeRecord() attributeRecord { return attributeRecord{b.wire, b.rev, b.raw} }

// isVisible reports whether enough is known about the boot to list it as a member.
func (b *boot) isVisible() bool { return b.swim != swimUnknown || b.intentKind != intentNone }

// supersedes reports whether b is a later boot than o: by generation first, because clocks can go back.
func (b *boot) supersedes(o *boot) bool {
	if b.meta.gen != o.meta.gen {
		return b.meta.gen > o.meta.gen
	}
	return b.bootID() > o.bootID()
}

// hasOutlived reports whether b has stayed up long after o, which supersedes it, went down. An earlier boot would not,
// so b really started later, with a clock that was set back.
func (b *boot) hasOutlived(o *boot, now time.Time) bool {
	return b.swim == swimUp && !b.suspect && o.swim != swimUp && now.Sub(b.since) > conflictAfter &&
		now.Sub(o.since) > conflictAfter
}

func (b *boot) memberState() State {
	switch b.intentKind {
	case intentLeave, intentForget:
		return Left
	case intentStop:
		return Stopped
	}

	switch {
	case b.swim == swimUp && b.suspect:
		return Suspect
	case b.swim == swimUp:
		return Alive
	case b.leftGracefully:
		return Stopped // it left gracefully, but its intent has not arrived
	}

	return Failed
}

// view is all that one member knows. It does no I/O and reads no clock.
type view struct {
	self          string // our wire name
	boots         map[string]*boot
	bootsByName   map[string][]*boot
	members       map[string]*Member      // as reported to users; the values are immutable
	awaitingAttrs map[string]bool         // names that are hidden until their attributes arrive
	flaps         map[string]*flapHistory // nil disables damping
	dampedUntil   map[string]time.Time    // names whose return is delayed
	missingAttrs  map[string]*boot        // boots whose announced attributes have not arrived, by wire name
	recentIntents map[string]*boot        // boots with an intent that may still be spreading
	reapAfter     time.Duration
	quickRestart  time.Duration // a restart within this time of an exit is no flap
	degraded      bool
	agreed        bool
	agreedOverTCP bool                 // see Members.isAgreedOverTCP
	unreachable   bool                 // the others cannot reach us
	decodeCache   [8]decodedAttributes // most recent first
	unknownBoots  int                  // number of boots that are not visible
}

func newView(self string, reap time.Duration) *view {
	return &view{
		self: self, boots: map[string]*boot{}, bootsByName: map[string][]*boot{},
		members: map[string]*Member{}, awaitingAttrs: map[string]bool{}, flaps: map[string]*flapHistory{},
		dampedUntil: map[string]time.Time{}, missingAttrs: map[string]*boot{}, recentIntents: map[string]*boot{},
		reapAfter: reap,
	}
}

// ensureBoot returns the boot, creating it if needed. It returns nil if the wire name is invalid or the view is full.
func (v *view) ensureBoot(wire string, now time.Time) *boot {
	if b := v.boots[wire]; b != nil {
		return b
	}

	name, _, ok := splitWireName(wire)
	if !ok || len(v.boots) >= 2*maxMembers {
		return nil
	}

	b := &boot{wire: wire, since: now}
	v.boots[wire] = b
	v.bootsByName[name] = append(v.bootsByName[name], b)
	return b
}

func (v *view) dropBoot(b *boot) {
	delete(v.boots, b.wire)
	delete(v.missingAttrs, b.wire)
	delete(v.recentIntents, b.wire)

	name := b.memberName()
	rest := v.bootsByName[name][:0:0]
	for _, o := range v.bootsByName[name] {
		if o != b {
			rest = append(rest, o)
		}
	}

	v.bootsByName[name] = rest
	if len(rest) == 0 {
		delete(v.bootsByName, name)
	}
}

// currentBoot returns the latest visible boot of a name, or nil.
func (v *view) currentBoot(name string) *boot {
	var top *boot
	for _, b := range v.bootsByName[name] {
		if b.isVisible() && (top == nil || b.supersedes(top)) {
			top = b
		}
	}
	return top
}

// nodeUpdate merges memberlist's events for one boot since the inbox was last read.
type nodeUpdate struct {
	swim           swimState // swimUnknown: no change
	addr           netip.AddrPort
	meta           nodeMeta
	suspect        bool
	suspectChanged bool // suspect is valid
	leftGracefully bool
	hasExited      bool // valid if swim is swimDown
}

func (v *view) applyNodeUpdate(wire string, n nodeUpdate, now time.Time) *boot {
	b := v.ensureBoot(wire, now)
	if b == nil {
		return nil
	}

	if n.swim != swimUnknown {
		if n.swim != b.swim {
			b.since = now
			b.suspect = false
		}

		b.swim, b.addr = n.swim, n.addr
		b.hasExited = n.swim == swimDown && n.hasExited
		if n.meta.rev > b.meta.rev || n.meta.rev == b.meta.rev && n.meta.incarnation >= b.meta.incarnation {
			n.meta.gen = max(n.meta.gen, b.meta.gen)
			b.meta = n.meta
		}

		if n.swim == swimUp {
			b.leftGracefully = false
		}
	}

	if n.suspectChanged {
		b.suspect = n.suspect
	}

	b.leftGracefully = b.leftGracefully || n.leftGracefully
	v.trackMissingAttributes(b, now)
	return b
}

// trackMissingAttributes records whether we have the attributes that the boot announced.
func (v *view) trackMissingAttributes(b *boot, now time.Time) {
	switch {
	case b.meta.rev <= b.rev:
		b.missingSince = time.Time{}
		delete(v.missingAttrs, b.wire)
		if len(v.missingAttrs) == 0 {
			v.missingAttrs = map[string]*boot{} // release the memory: at startup it holds every member
		}
	case b.missingSince.IsZero():
		b.missingSince = now
		v.missingAttrs[b.wire] = b
	}
}

// applyAttributes stores a record, and reports whether it was valid and new.
func (v *view) applyAttributes(r attributeRecord, now time.Time) (*boot, bool) {
	b := v.ensureUnknownBoot(r.wire, now)
	if b == nil || r.rev <= b.rev || r.rev == b.meta.rev && hashAttributes(r.raw) != b.meta.hash {
		return b, false
	}

	if _, err := decodeAttributes(r.raw); err != nil {
		return b, false
	}

	b.rev, b.raw = r.rev, r.raw
	v.trackMissingAttributes(b, now)
	return b, true
}

// applyIntent stores an intent, and reports whether it was new.
func (v *view) applyIntent(i intent, now time.Time) (*boot, bool) {
	if i.age > v.reapAfter {
		return nil, false
	}

	b := v.ensureUnknownBoot(i.wire, now)
	if b == nil || !i.overrides(b.intentKind, b.intentSeq) {
		return b, false
	}

	b.intentKind, b.intentSeq, b.intentAt, b.intentSignature = i.kind, i.seq, now.Add(-i.age), string(i.signature)
	if i.age < recentIntentAge {
		v.recentIntents[b.wire] = b
	}

	return b, true
}

// ensureUnknownBoot is ensureBoot for a boot that memberlist may not know. The number of such boots is limited.
func (v *view) ensureUnknownBoot(wire string, now time.Time) *boot {
	if b := v.boots[wire]; b != nil {
		return b
	}

	if v.unknownBoots >= maxUnknownBoots {
		return nil
	}

	b := v.ensureBoot(wire, now)
	if b != nil {
		v.unknownBoots++ // an upper bound until reapExpired recounts
	}

	return b
}

// memberChange is an update or deletion for watchers.
type memberChange struct {
	name    string
	member  *Member
	deleted bool
}

// refreshMember recomputes the Member of a name from its boots, and returns the change, if any.
func (v *view) refreshMember(name string, now time.Time) (memberChange, bool) {
	b := v.currentBoot(name)
	was, had := v.members[name]
	if !had {
		was = &Member{}
	}

	if b == nil {
		delete(v.members, name)
		delete(v.awaitingAttrs, name)
		return memberChange{name: name, deleted: true}, had
	}

	m := &Member{
		Name:        b.memberName(),
		Boot:        b.bootID(),
		Addr:        b.addr,
		State:       b.memberState(),
		Since:       was.Since,
		Degraded:    v.degraded && b.wire != v.self,
		Agreed:      v.agreed,
		Incarnation: b.meta.incarnation,
		Health:      b.meta.health,
		Revision:    b.rev,
		Attributes:  was.Attributes,
		Unreachable: v.unreachable && b.wire == v.self,
	}
	if v.agreedOverTCP && m.State == Failed {
		m.Degraded, m.Agreed = false, true
	}
	if m.Boot != was.Boot || m.Revision != was.Revision {
		m.Attributes = v.decodeShared(b)
	}

	if !b.missingSince.IsZero() {
		m.Stale = now.Sub(b.missingSince) >= attributesWait
		if !m.Stale && (!had || was.Boot != m.Boot) && m.State.Up() {
			v.awaitingAttrs[name] = true
			return memberChange{}, false
		}
	}

	delete(v.awaitingAttrs, name)
	if had && v.dampReturn(b, was, m.State, now) {
		return memberChange{}, false
	}

	if !had || m.Boot != was.Boot || m.State != was.State {
		m.Since = now
	} else if m.Addr == was.Addr && m.Degraded == was.Degraded && m.Stale == was.Stale && m.Revision == was.Revision &&
		m.Agreed == was.Agreed && m.Incarnation == was.Incarnation && m.Health == was.Health &&
		m.Unreachable == was.Unreachable {
		return memberChange{}, false
	}

	v.members[name] = m
	return memberChange{name: name, member: m}, true
}

// decodeShared decodes a boot's attributes. Members often have equal attributes or labels, which then share memory.
func (v *view) decodeShared(b *boot) Attributes {
	for i := range v.decodeCache {
		if l := &v.decodeCache[i]; len(b.raw) > 0 && bytes.Equal(l.raw, b.raw) {
			b.raw = l.raw
			return l.attributes
		}
	}

	a, _ := decodeAttributes(b.raw) // validated by applyAttributes
	for i := range v.decodeCache {
		if l := v.decodeCache[i].attributes.Labels; maps.Equal(l, a.Labels) {
			a.Labels = l
		}
	}

	if len(b.raw) <= 1<<10 {
		copy(v.decodeCache[1:], v.decodeCache[:])
		v.decodeCache[0] = decodedAttributes{b.raw, a}
	}

	return a
}

// decodedAttributes is an entry of view.decodeCache.
type decodedAttributes struct {
	raw        []byte
	attributes Attributes
}

// reapExpired drops expired state, and returns the names that need refreshMember.
func (v *view) reapExpired(now time.Time) (again []string) {
	for _, b := range v.missingAttrs {
		again = append(again, b.memberName())
	}

	for name, until := range v.dampedUntil {
		if !until.After(now) {
			again = append(again, name)
		}
	}

	for name, f := range v.flaps {
		if _, held := v.dampedUntil[name]; !held && f.isStable(now) {
			delete(v.flaps, name)
		}
	}

	for w, b := range v.recentIntents {
		if now.Sub(b.intentAt) > recentIntentAge {
			delete(v.recentIntents, w)
		}
	}

	v.unknownBoots = 0
	for name, boots := range v.bootsByName {
		if len(boots) == 1 && boots[0].swim == swimUp {
			continue // the common case
		}

		for _, b := range boots {
			top := v.currentBoot(name)
			switch {
			case b.wire == v.self:
			case !b.isVisible():
				v.unknownBoots++
				if now.Sub(b.since) > unknownBootTTL {
					v.dropBoot(b)
				}
			case b != top && b.swim != swimUp:
				v.dropBoot(b)
			case b != top && b.hasOutlived(top, now):
				// b never learned of top, or it would have claimed the name itself.
				b.meta.gen = top.meta.gen + 1
				again = append(again, name)
			case b == top && !b.memberState().Up() && b.swim != swimUp:
				since := b.since
				if b.intentKind != intentNone {
					since = b.intentAt
				}
				if now.Sub(since) > v.reapAfter {
					v.dropBoot(b)
					again = append(again, name)
				}
			}
		}
	}

	return again
}

// bootsToFetch lists the boots whose attributes have to be fetched.
func (v *view) bootsToFetch() (boots []*boot) {
	for _, b := range v.missingAttrs {
		if b.swim == swimUp && b == v.currentBoot(b.memberName()) {
			boots = append(boots, b)
		}
	}
	return boots
}

// ownAndRivalBoot returns our boot and the latest other boot with our name. Either may be nil.
func (v *view) ownAndRivalBoot() (own, rival *boot) {
	own = v.boots[v.self]
	if own == nil {
		return nil, nil
	}

	for _, b := range v.bootsByName[own.memberName()] {
		if b != own && b.isVisible() && (rival == nil || b.supersedes(rival)) {
			rival = b
		}
	}

	return own, rival
}

// hashRecentIntents hashes the intents that may still be spreading.
func (v *view) hashRecentIntents() (h uint64) {
	for _, b := range v.recentIntents {
		h ^= hashViewEntry(b.wire, []byte{byte(b.intentKind), byte(b.intentSeq), byte(b.intentSeq >> 8)})
	}
	return h
}

// encodePushPull returns our push/pull payload: all intents and, for a peer that may be new, all small attributes.
// Other peers see from the metas which attributes they lack.
func (v *view) encodePushPull(now time.Time, isNew bool) []byte {
	b := newPushPullState(v.self)
	for _, o := range v.boots {
		if len(b) > maxPushPullBytes {
			break
		}
		if o.intentSeq > 0 {
			b = appendToPushPull(b, intent{
				o.wire, o.intentKind, o.intentSeq, now.Sub(o.intentAt), []byte(o.intentSignature),
			}.encodeMessage())
		}

		if isNew && o.rev > 0 && len(o.raw) <= maxGossipedAttributes && o.swim == swimUp {
			b = appendToPushPull(b, o.attributeRecord().encodeMessage())
		}
	}

	return b
}
