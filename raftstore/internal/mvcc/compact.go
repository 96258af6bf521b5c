package mvcc

import "math"

// quotaUsage returns the size that the quota limits: live keys and values plus the history above the floor, with 128
// bytes of overhead per key and change. A recently written key counts twice, but trimHistory gives up history to make
// room. Writes at the floor itself do not count; otherwise a very large deletion would block all puts and never be
// compacted.
func (s *State) quotaUsage() int64 { return s.bytes + 128*int64(s.live) + s.historyBytes }

func (s *State) applySettings(c Settings) {
	s.quota = int64(c.Quota)
	s.maxHistoryBytes = int64(c.History)
	s.maxHistoryChanges = int(min(c.History/historyBytesPerChange, math.MaxInt32))
}

func (s *State) currentSettings() Settings {
	return Settings{Quota: uint64(s.quota), History: uint64(s.maxHistoryBytes)}
}

// Floor returns the oldest revision that can be read, as [View.Floor].
func (s *State) Floor() uint64 { return max(s.floor, 1) }

// overQuota reports whether the state exceeds its quota.
func (s *State) overQuota() bool { return s.quota > 0 && s.quotaUsage() > s.quota }

// trimHistory keeps the history within its limits. Over quota, history is dropped before a put is refused.
func (s *State) trimHistory() {
	h, bytes := s.historyRefs(), s.maxHistoryBytes
	if s.overQuota() {
		bytes = min(bytes, max(s.historyBytes-(s.quotaUsage()-s.quota), 0))
	}

	n, size := s.atFloor, s.historyBytes
	if len(h)-n <= s.maxHistoryChanges && size <= bytes {
		return
	}

	// Trim to three quarters, to amortize the cost.
	for n < len(h) && (len(h)-n > s.maxHistoryChanges*3/4 || size > bytes*3/4) {
		size -= s.versionAt(h[n]).accountedSize()
		n++
	}

	if n > s.atFloor {
		s.compactHistory(s.versionAt(h[n-1]).Mod())
	}
}

// AdvanceRevision raises the revision to rev, if it is lower, and compacts everything before. The keys keep their
// revisions.
func (s *State) AdvanceRevision(rev uint64) {
	if rev > s.rev {
		s.rev = rev
		s.compactHistory(rev)
	}
}

// compactHistory discards the versions that are visible only below rev. The changes of rev itself stay, including
// deletions, so that a watcher that starts at the oldest readable revision sees all of it.
func (s *State) compactHistory(rev uint64) {
	if rev <= s.floor {
		return
	}

	s.floor = rev
	s.historyStart += s.atFloor
	s.atFloor = 0
	for _, r := range s.historyRefs() {
		v := s.versionAt(r)
		if v.Mod() > rev {
			break
		}

		s.historyBytes -= v.accountedSize()
		if v.Mod() < rev {
			s.historyStart++
		} else {
			s.atFloor++
		}
	}
}
