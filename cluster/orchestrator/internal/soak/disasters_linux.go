package main

import (
	"context"
	"fmt"
	"syscall"
)

const backupFile = "cluster.backup"

// disasterSteps follow the runbooks for a lost cluster. Each may lose the latest writes, so each begins with a whole
// cluster and a pause of the load.
var disasterSteps = []stepKind{
	{"recover", 1, (*soak).recoverSurvivor},
	{"restore", 1, (*soak).restoreBackup},
}

// pauseLoad returns a server that has all acknowledged writes. No later write is acknowledged.
func (s *soak) pauseLoad(ctx context.Context) (*machine, error) {
	if err := s.checkpoint(ctx); err != nil {
		return nil, err
	}

	// A store that is older than a move would look for the claim on the wrong node.
	if err := s.cancelMoves(ctx); err != nil {
		return nil, err
	}
	if err := s.awaitPods(ctx); err != nil {
		return nil, err
	}

	s.load.pause()
	server := s.pick(isSoundServer)
	return server, s.checkObjects(ctx, server)
}

func (s *soak) recoverSurvivor(ctx context.Context) (string, error) {
	survivor, err := s.pauseLoad(ctx)
	if err != nil {
		return "", err
	}

	// A backup reads the store after all earlier writes, whatever the API may have cached.
	if err := s.mustRun(ctx, survivor, "backup "+backupFile); err != nil {
		return "", err
	}

	for _, m := range s.filter(func(m *machine) bool { return m != survivor && isSoundServer(m) }) {
		if err := s.destroyDisk(ctx, m); err != nil {
			return "", err
		}
	}

	survivor.signalNode(syscall.SIGKILL)
	survivor.stopUnit()
	if err := s.mustRun(ctx, survivor, "recover"); err != nil {
		return "", err
	}
	if err := s.restartAfterDisaster(ctx, survivor); err != nil {
		return "", err
	}

	// Only three servers have a copy of an image.
	return done, s.pushPodImage(ctx)
}

func (s *soak) restoreBackup(ctx context.Context) (string, error) {
	first, err := s.pauseLoad(ctx)
	if err != nil {
		return "", err
	}
	if err := s.mustRun(ctx, first, "backup "+backupFile); err != nil {
		return "", err
	}

	servers := s.filter(isSoundServer)
	for _, m := range servers {
		m.signalNode(syscall.SIGKILL)
		m.stopUnit()
		if _, err := m.Run(ctx, nil, "rm -r "+nodeDir+"/store && sync -f "+nodeDir); err != nil {
			return "", err
		}
	}

	if err := s.mustRun(ctx, first, "restore "+backupFile); err != nil {
		return "", err
	}
	if err := s.restartAfterDisaster(ctx, first); err != nil {
		return "", err
	}

	for _, m := range servers {
		if m == first {
			continue
		}
		if err := s.join(ctx, m, ""); err != nil {
			return "", err
		}
	}

	return done, nil
}

// restartAfterDisaster cuts the power first at times, since the new store must be on the disk.
func (s *soak) restartAfterDisaster(ctx context.Context, m *machine) error {
	if s.random.IntN(2) == 0 {
		if err := m.cutPower(); err != nil {
			return err
		}
	}
	return m.start(ctx)
}

// mustRun repeats a command until it succeeds.
func (s *soak) mustRun(ctx context.Context, m *machine, command string) error {
	m.note("orchestrator " + command)
	return s.await(ctx, fmt.Sprintf("%q on %s", command, m.Name), func() error {
		_, err := m.runCommand(ctx, s.patience, command)
		return err
	})
}
