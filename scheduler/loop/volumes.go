package loop

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/scheduler"
)

// storageKey names a claim or a volume. One field is set.
type storageKey struct{ claim, volume string }

func storageKeysOf(c scheduler.VolumeChoice) []storageKey {
	if c.Volume == "" {
		return []storageKey{{claim: c.Claim}}
	}
	return []storageKey{{claim: c.Claim}, {volume: c.Volume}}
}

// expectStorage returns, for each claim and volume that is to be provided, a channel that is closed once its watch
// shows it bound.
func (l *loop) expectStorage(binds []Binding) map[storageKey]chan struct{} {
	expected := map[storageKey]chan struct{}{}
	for _, b := range binds {
		for _, c := range b.assumption.volumes {
			for _, key := range storageKeysOf(c) {
				expected[key] = nil
			}
		}
	}
	if len(expected) == 0 {
		return nil
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	for key := range expected {
		if l.expectedStorage[key] == nil { // pods may share a claim
			l.expectedStorage[key] = make(chan struct{})
		}
		expected[key] = l.expectedStorage[key]
	}
	return expected
}

// awaitStorage waits until the watches show what was provided, but no longer than ConfirmWithin.
func (l *loop) awaitStorage(
	ctx context.Context, provided []scheduler.VolumeChoice, expected map[storageKey]chan struct{},
) {
	timeout := time.After(l.cfg.ConfirmWithin)
	for _, c := range provided {
		for _, key := range storageKeysOf(c) {
			select {
			case <-expected[key]:
			case <-timeout:
				return
			case <-ctx.Done():
				return
			}
		}
	}
}

// endExpectation ends the wait for a claim or a volume.
func (l *loop) endExpectation(key storageKey) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if isBound := l.expectedStorage[key]; isBound != nil {
		close(isBound)
		delete(l.expectedStorage, key)
	}
}

func (l *loop) onVolumeSet(v scheduler.Volume) error {
	if v.Claim != "" {
		defer l.endExpectation(storageKey{volume: v.Name})
	}
	return l.state.SetVolume(v)
}
