package client_test

import (
	"bytes"
	"io"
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

			wantKeys := 2
			if isChecked {
				wantKeys = 1
			}

			var backup bytes.Buffer
			info := must(c.BackupLocal(l.within(5*time.Second), &backup))
			if !info.Local || info.Keys != wantKeys || !must(raftstore.VerifyBackup(&backup)).Local {
				l.Errorf("with CheckClients %v: %+v", isChecked, info)
			}
		}, configure)
	}
}

func TestBackupLocalErrors(t *testing.T) {
	inLab(t, 1, func(l *lab) {
		c := l.connectTo("n0")
		l.expectError("without data", errorOf(c.BackupLocal(l.ctx, io.Discard)), raftstore.ErrNoStore)

		must(l.Any().Put(l.ctx, "closed", nil))
		l.expectError("when shut out", errorOf(c.BackupLocal(l.ctx, io.Discard)), raftstore.ErrDenied)
	}, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.CheckClients = refuseWhileClosed }))
}
