package orchestrator

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// chooseCluster sets Join, Token and BootstrapExpect. given are the arguments of "join".
func (p *program) chooseCluster(s *settings, given []string, cfg *cluster.Config) error {
	order, err := readBootstrapOrder(s)
	if err != nil {
		return err
	}

	// "join" and another token both say that the cluster exists.
	if len(given) == 0 && (s.Token == "" || s.Token == order.Token) {
		s.Token, cfg.BootstrapExpect = order.Token, order.Founders
	}

	cfg.Join, cfg.Token, err = p.chooseServers(s, given)
	return err
}

// chooseServers keeps a machine that belongs to one cluster from starting another, or from seeming to join one.
func (p *program) chooseServers(s *settings, given []string) (servers []string, token string, err error) {
	if err := checkServers(slices.Concat(given, s.Join)); err != nil {
		return nil, "", err
	}

	saved, err := readServers(s, serversFile)
	if err != nil {
		return nil, "", err
	}

	// "up" goes on with a join that has not succeeded, and starts no cluster in its place.
	var attempted []string
	if len(given) == 0 {
		attempted, err = readServers(s, attemptFile)
		if err != nil {
			return nil, "", err
		}
	}

	role, err := cluster.DirRole(s.Dir)
	if err != nil {
		return nil, "", err
	}

	// The cluster would take the token, and then refuse the store.
	if role == "" && s.has(departureFile) {
		return nil, "", fmt.Errorf("this server has left its cluster. To join again, %s", p.describeRejoin(s))
	}

	if s.Token != "" && state.TokenID(s.Token) == "" {
		return nil, "", fmt.Errorf(`the token is damaged; copy all that "%s token worker" or "token server" prints`,
			p.Name)
	}

	servers = normalizeServers(slices.Concat(given, attempted, s.Join, saved))
	if len(servers) == 0 {
		if err := p.checkMayRunAlone(s, role); err != nil {
			return nil, "", err
		}
		return nil, cluster.NewCluster, nil
	}

	hasFounded := len(saved) == 0 && s.has(kubeconfigFile) && s.hasStore()
	if len(given) > 0 && hasFounded {
		return nil, "", fmt.Errorf(`this node has started a cluster; use "%s up", or "uninstall" to join another`, p.Name)
	}

	if s.Token == "" && role == "" {
		return nil, "", p.askForToken(attempted)
	}

	return servers, s.Token, nil
}

func (p *program) askForToken(attempted []string) error {
	request := fmt.Sprintf(`set %s to what "%s token worker" or "token server" prints on a server`,
		p.tokenVariable(), p.Name)
	if len(attempted) == 0 {
		return errors.New(request)
	}

	return fmt.Errorf(`this node has tried to join %s; %s, or run "%s uninstall" to start a new cluster here`,
		attempted[0], request, p.Name)
}

// checkServers catches the address of Kubernetes' API, with which the nodes of other distributions join.
func checkServers(addrs []string) error {
	for _, addr := range addrs {
		if strings.Contains(addr, "/") {
			return fmt.Errorf("%.100q is not a server's address; give HOST, or HOST:PORT if its port for nodes is not %s",
				addr, nodePort)
		}
	}
	return nil
}

// checkMayRunAlone is for a node that knows no server, which starts a cluster unless it has a store.
func (p *program) checkMayRunAlone(s *settings, role state.Role) error {
	if s.Token != "" {
		return fmt.Errorf(`there is a token but no server; use "%s join SERVER"`, p.Name)
	}

	hasLostStore := s.has(kubeconfigFile) && !s.hasStore()
	if hasLostStore || role == cluster.WorkerRole {
		return fmt.Errorf(`this node belongs to a cluster and has no store; `+
			`use "%s join SERVER" or "restore", repeat a "recover" that was interrupted, `+
			`or use "uninstall" to start anew`, p.Name)
	}

	return nil
}

// checkNotSetUpToJoin is for a server without credentials that is to go on with a store of its own. If the server knew
// another server, it would only wait to join the cluster that is lost.
func (p *program) checkNotSetUpToJoin(s *settings) error {
	if s.Token == "" && len(s.Join) == 0 {
		return nil
	}
	return fmt.Errorf("this machine is set up to join a cluster; remove the settings join and token, and unset %s",
		p.tokenVariable())
}

// normalizeServers adds the default port, and drops duplicates.
func normalizeServers(addrs []string) []string {
	var servers []string
	for _, addr := range addrs {
		if _, _, err := net.SplitHostPort(addr); err != nil {
			addr = net.JoinHostPort(strings.Trim(addr, "[]"), nodePort)
		}
		if !slices.Contains(servers, addr) {
			servers = append(servers, addr)
		}
	}

	return servers
}

func readServers(s *settings, file string) ([]string, error) {
	text, err := os.ReadFile(s.path(file))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("reading the servers of the last join: %w", err)
	}
	return strings.Fields(string(text)), nil
}

func writeServers(s *settings, file string, servers []string) error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return fmt.Errorf("making the node's directory: %w", err)
	}

	text := strings.Join(servers, "\n") + "\n"
	if err := atomicfile.WriteSynced(s.path(file), []byte(text)); err != nil {
		return fmt.Errorf("saving the addresses of the servers: %w", err)
	}

	return nil
}

// noteJoinAttempt leaves out a server that has been ready, which has other ways to know that it belongs to a cluster.
func noteJoinAttempt(s *settings, given []string) error {
	if len(given) == 0 || s.has(kubeconfigFile) {
		return nil
	}

	if err := writeServers(s, attemptFile, normalizeServers(given)); err != nil {
		return err
	}

	// With the order, the next "up" could found a cluster.
	if err := os.Remove(s.path(bootstrapFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf(`removing what "bootstrap" has saved: %w`, err)
	}

	return nil
}

func forgetJoinAttempt(s *settings) error {
	for _, file := range []string{bootstrapFile, attemptFile, leftFile} {
		if err := os.Remove(s.path(file)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("removing the note of an attempt to join: %w", err)
		}
	}

	return nil
}

// saveServers lets "up" be enough for later starts.
func saveServers(s *settings, servers []string) error {
	if err := writeServers(s, serversFile, servers); err != nil {
		return err
	}
	return forgetJoinAttempt(s)
}
