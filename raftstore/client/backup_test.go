package client_test

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// The survivor has logged a write that it cannot apply. CheckClients cannot see such a write, so neither may a client.
func TestBackupLocalWithoutAQuorum(t *testing.T) {
	for _, isChecked := range []bool{false, true} {
		configure := raftstoretest.Configure(func(cfg *raftstore.Config) {
			if isChecked {
				cfg.CheckClients = refuseWhileClosed
			}
		})

		inLab(t, 3, func(l *lab) {
			survivor := l.leaderName()
			s, others := l.Node(survivor), l.othersThan(survivor)
			c := l.connectTo(survivor)
			must(s.Put(l.ctx, "k", nil))

			l.Crash(others[0])
			l.Crash(others[1])
			_, err := s.Put(l.within(5*time.Second), "closed", nil)
			l.expectError("Put", err, raftstore.ErrUnknownOutcome)

			l.expectError("Backup", errorOf(c.Backup(l.within(5*time.Second), io.Discard)), raftstore.ErrNoLeader)

			if isChecked {
				err := errorOf(c.BackupLocal(l.within(5*time.Second), io.Discard))
				if !errors.Is(err, raftstore.ErrDenied) || !strings.Contains(err.Error(), "back up its directory") {
					l.Errorf("with CheckClients: %v", err)
				}
				return
			}

			var backup bytes.Buffer
			info := must(c.BackupLocal(l.within(5*time.Second), &backup))
			if !info.Local || info.Keys != 2 || !must(raftstore.VerifyBackup(&backup)).Local {
				l.Errorf("%+v", info)
			}
		}, configure)
	}
}

// The follower has logged the write, and hears of its commit only after the call has arrived.
func TestCheckedBackupLocalHasAnAcknowledgedWrite(t *testing.T) {
	inLab(t, 3, func(l *lab) {
		leader, survivor := l.leaderName(), l.followerName()
		c := l.connectTo(survivor)
		must(c.Put(l.ctx, "k", nil))
		for _, name := range l.othersThan(survivor) {
			if name != leader {
				l.Crash(name)
			}
		}

		l.Delay(leader, survivor, 20*time.Millisecond)
		rev := must(l.Node(leader).Put(l.ctx, "last", nil))
		if info := must(c.BackupLocal(l.ctx, io.Discard)); info.Revision != rev {
			l.Errorf("with a leader: revision %d, want %d", info.Revision, rev)
		}

		// An entry that changes no key does not stand in the way.
		must(l.Node(leader).Grant(l.ctx, time.Hour))
		l.Partition([]string{leader})
		l.Crash(leader)
		if info := must(c.BackupLocal(l.ctx, io.Discard)); info.Revision != rev {
			l.Errorf("without a leader: revision %d, want %d", info.Revision, rev)
		}
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.CheckClients = refuseWhileClosed }))
}

func TestBackupLocalErrors(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		l.expectError("without data", errorOf(c.BackupLocal(l.ctx, io.Discard)), raftstore.ErrNoStore)

		must(l.Any().Put(l.ctx, "closed", nil))
		l.expectError("when shut out", errorOf(c.BackupLocal(l.ctx, io.Discard)), raftstore.ErrDenied)
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.CheckClients = refuseWhileClosed }))
}
