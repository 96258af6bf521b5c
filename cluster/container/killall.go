package container

import (
	"context"
	"fmt"
)

// KillAll kills the containers that a closed or crashed [Runtime] has left running, ends their supervisor, and removes
// their cgroups. KillAll uses only Dir and Cgroup, and works also if Dir is gone. The files in Dir stay, and so do the
// containers of other directories. KillAll needs no [Main], and finds nothing on other systems than Linux.
//
// KillAll waits for the processes to end, until ctx ends.
//
// Errors: *clusterparts.FieldError; image.ErrLocked if a Runtime has Dir; an error that names what does not end.
func KillAll(ctx context.Context, cfg Config) error {
	if err := cfg.Validate(); err != nil {
		return err
	}
	if err := killAll(ctx, cfg); err != nil {
		return fmt.Errorf("container: %w", err)
	}
	return nil
}
