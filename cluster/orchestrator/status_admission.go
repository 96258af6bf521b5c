package orchestrator

import (
	"context"
	"fmt"
	"strings"
)

// checkAdmission returns a warning while an upgrade leaves a way past admission, and otherwise "".
func checkAdmission(ctx context.Context, n *Node) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	earlier, err := n.ServersWithoutAdmission(ctx)
	if err != nil {
		return "", fmt.Errorf("reading the versions of the servers: %w", err)
	}

	return describeAdmission(earlier), nil
}

func describeAdmission(earlierServers []string) string {
	if len(earlierServers) == 0 {
		return ""
	}
	return fmt.Sprintf("Warning: the pods of Deployments and other sets can pass by webhooks, policies and quotas "+
		"until you have upgraded %s.\n", strings.Join(earlierServers, ", "))
}
