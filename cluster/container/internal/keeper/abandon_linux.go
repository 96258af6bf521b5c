package keeper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// keepCheckingSocket is for the time without a client, or with one that has a new directory.
func (s *server) keepCheckingSocket() {
	for range time.Tick(time.Second) {
		s.checkSocket()
	}
}

// checkSocket does not return if the keeper's socket is no longer at its path, since no program could call this keeper
// again.
func (s *server) checkSocket() {
	if isGone(s.dir.socket(), s.socket) {
		s.ending.Do(s.abandon)
	}
}

// abandon leaves the runs to the next keeper, but kills those that it could not find because their directory was moved
// or deleted. Otherwise they would keep their ports and write to their volumes for ever, beside the containers that
// replace them.
func (s *server) abandon() {
	var lost []*run
	s.mu.Lock()
	for _, r := range s.runs {
		if isGone(r.dir, r.place) {
			r.kill(errKilled)
			lost = append(lost, r)
		}
	}
	s.mu.Unlock()

	err := fmt.Errorf("its socket is gone; it has killed %d containers whose directory is gone too", len(lost))
	for _, r := range lost {
		err = errors.Join(err, r.awaitKilled())
	}

	exit(err)
}

// isGone takes a path that cannot be looked at for the file that it was.
func isGone(path string, was fs.FileInfo) bool {
	now, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || err == nil && !os.SameFile(was, now)
}
