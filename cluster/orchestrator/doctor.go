package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/doctor"
	"github.com/clusterparts/clusterparts/cluster/wireguard"
)

type doctorFlags struct{ worker bool }

func defineDoctorFlags(flags *flag.FlagSet) any {
	f := new(doctorFlags)
	flags.BoolVar(&f.worker, "worker", false,
		"check for a worker; a node that has joined or has a token knows its role")
	return f
}

func examineMachine(ctx context.Context, call *Call) error {
	cfg, err := call.settings.doctorConfig(call.Flags.(*doctorFlags).worker)
	if err != nil {
		return err
	}

	servers, isRunning, err := findServers(ctx, call)
	if err != nil {
		return err
	}
	cfg.Node.Join = servers

	findings, err := doctor.Check(ctx, cfg)
	if err != nil {
		return err
	}

	problems := 0
	for _, finding := range findings {
		if err := call.printf("%s", call.describeFinding(finding, isRunning)); err != nil {
			return err
		}
		if finding.Severity == doctor.Problem {
			problems++
		}
	}

	if problems > 0 {
		return fmt.Errorf("problems found: %d", problems)
	}

	return nil
}

// findServers prefers the command's arguments, and then what a running node knows.
func findServers(ctx context.Context, call *Call) (servers []string, isRunning bool, err error) {
	if err := checkServers(slices.Concat(call.Args, call.settings.Join)); err != nil {
		return nil, false, err
	}

	// A node that hangs, or is of an earlier version, must not keep the machine from being checked.
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()

	var known strings.Builder
	err = call.AskNode(ctx, nil, &known)
	isRunning = !errors.Is(err, errNoNode) && !errors.Is(err, os.ErrPermission)

	servers = call.Args
	if len(servers) == 0 && err == nil {
		servers = strings.Fields(known.String())
	}

	if len(servers) == 0 {
		saved, _ := readServers(call.settings, serversFile) // only root may read them
		attempted, _ := readServers(call.settings, attemptFile)
		servers = slices.Concat(attempted, call.settings.Join, saved)
	}

	return normalizeServers(servers), isRunning, nil
}

// printOtherServers prints nothing on a worker, whose directory names its servers.
func printOtherServers(_ context.Context, call *Call, n *Node) error {
	if n.IsWorker() {
		return nil
	}

	var addrs []string
	for _, peer := range n.Store.Peers() {
		if peer.Name != n.Name() && peer.Addr.IsValid() {
			addrs = append(addrs, peer.Addr.String())
		}
	}

	return call.printf("%s\n", strings.Join(addrs, "\n"))
}

func (s *settings) doctorConfig(forWorker bool) (doctor.Config, error) {
	node, err := s.clusterConfig()
	if err != nil {
		return doctor.Config{}, err
	}
	node.Token = s.Token

	role, _ := cluster.DirRole(s.Dir) // only root may read it
	cfg := doctor.Config{
		Node:           node,
		Worker:         node.OpensWorker() || forWorker && role == "",
		Tunnel:         s.Network.WireGuard.Enabled,
		AllowOverlap:   s.Network.AllowOverlap,
		Containers:     true,
		Runtime:        s.Containers.Runtime,
		RuntimeClasses: s.Containers.RuntimeClasses,
	}

	// All servers are taken to have the same settings.
	_, text, _ := net.SplitHostPort(s.API.Listen)
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return doctor.Config{}, fmt.Errorf("api.listen: is %.80q; must be host:port", s.API.Listen)
	}

	cfg.APIPort, cfg.Ports = uint16(port), s.listPorts(cfg.Worker)
	return cfg, nil
}

// listPorts leaves out the ports of cluster.Config.
func (s *settings) listPorts(isWorker bool) (ports []doctor.Port) {
	add := func(listen string, protocol clusterparts.Protocol, purpose string) {
		if listen != "" && listen != "off" {
			ports = append(ports, doctor.Port{Listen: listen, Protocol: protocol, Purpose: purpose})
		}
	}

	if !isWorker {
		add(s.API.Listen, clusterparts.TCP, "the API")
		add(cmp.Or(s.Gateway.HTTP, ":80"), clusterparts.TCP, "the gateway")
		add(cmp.Or(s.Gateway.HTTPS, ":443"), clusterparts.TCP, "the gateway")
	}

	if tunnel := s.Network.WireGuard; tunnel.Enabled {
		add(fmt.Sprint(":", cmp.Or(tunnel.Port, wireguard.DefaultPort)), clusterparts.UDP, "WireGuard")
	}

	add(s.Metrics, clusterparts.TCP, "metrics")
	return ports
}

// describeFinding indents the commands, and writes the advice as a comment, so that all of it can be pasted.
func (c *Call) describeFinding(finding doctor.Finding, isRunning bool) string {
	p := c.program
	oneLine := func(text string) string { return strings.Join(strings.Fields(p.reword(text)), " ") }
	lines := []string{fmt.Sprintf("%-9v  %-10s  %s", finding.Severity, finding.Check, oneLine(finding.Text))}
	lines = append(lines, finding.Commands...)

	for _, change := range finding.Changes {
		name, _ := findSetting("cluster.Config." + change.Field)
		line := fmt.Sprintf("%s settings set %s %s", p.Name, name, quoteForShell(change.Value))
		if file := c.common.settingsFile; file != os.Getenv(p.settingsVariable()) {
			line += " -config " + quoteForShell(file)
		}
		lines = append(lines, line)
	}

	if len(finding.Changes) > 0 && isRunning {
		lines = append(lines, "systemctl restart "+p.Name)
	}
	if finding.Advice != "" {
		lines = append(lines, "# "+oneLine(finding.Advice))
	}

	return strings.Join(lines, "\n    ") + "\n"
}

func quoteForShell(word string) string {
	if word != "" && strings.Trim(word, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789./:_-") == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
