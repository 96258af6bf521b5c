//go:build unix

package process

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// credentialOf returns nil if the pod asks for no user or group, or the node cannot give it one.
func credentialOf(s workload.Security) *syscall.Credential {
	if s.User == nil && s.Group == nil && s.FSGroup == nil && len(s.Groups) == 0 || !mayChangeUser() {
		return nil
	}

	c := &syscall.Credential{Uid: uint32(os.Geteuid()), Gid: uint32(os.Getegid())}
	if s.User != nil {
		c.Uid, c.Gid = uint32(*s.User), access.PrimaryGroup(*s.User)
	}
	if s.Group != nil {
		c.Gid = uint32(*s.Group)
	}

	for _, group := range s.Groups {
		c.Groups = append(c.Groups, uint32(group))
	}

	if s.FSGroup != nil {
		c.Groups = append(c.Groups, uint32(*s.FSGroup))
	}

	return c
}

// declareGuards judges by the command as Configure has left it. The error says what each guard that is refused would
// need.
func declareGuards(cmd *exec.Cmd, r runner.Running, limits []string) error {
	s, user, group := r.Security, os.Geteuid(), os.Getegid()
	if c := cmd.SysProcAttr.Credential; c != nil {
		user, group = int(c.Uid), int(c.Gid)
	}

	obstacles := map[string]string{} // of the guards that processes can have; "": none
	judge := func(guard string, holds bool, otherwise string) {
		obstacles[guard] = otherwise
		if holds {
			obstacles[guard] = ""
		}
	}

	const otherID = "it would run as %s %d, since the node is not root or its program says so"
	judge(workload.GuardUser, s.User != nil && *s.User == user, fmt.Sprintf(otherID, "user", user))
	judge(workload.GuardGroup, s.Group != nil && *s.Group == group, fmt.Sprintf(otherID, "group", group))
	judge(workload.GuardNonRoot, user != 0, "it would run as root; create it again, and give it a user")
	judgeConfinement(s, judge)

	var enforced []string
	for guard, obstacle := range obstacles {
		if obstacle == "" {
			enforced = append(enforced, guard)
		}
	}

	r.Agent.IgnoresNetwork()
	err := r.Agent.Enforces(enforced, limits)
	if refusal, ok := errors.AsType[*runner.GuardError](err); ok {
		var reasons []string
		for _, guard := range refusal.Guards {
			if obstacle := obstacles[guard]; obstacle != "" && !slices.Contains(reasons, obstacle) {
				reasons, err = append(reasons, obstacle), fmt.Errorf("%w; %s", err, obstacle)
			}
		}
	}

	return err
}

// templateName returns the name by which a pod's template knows a claim.
func templateName(r runner.Running, claim string) string {
	if r.Origin.Kind == workload.StatefulSet {
		return strings.TrimSuffix(claim, "-"+r.Name)
	}
	return claim
}

func isReadOnlyClaim(r runner.Running, claim string) bool {
	return slices.Contains(r.Security.ReadOnlyClaims, claim) ||
		slices.Contains(r.Security.ReadOnlyClaims, templateName(r, claim))
}
