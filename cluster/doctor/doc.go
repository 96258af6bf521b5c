// Package doctor checks whether a Linux machine is fit for a node, before the node's first start or while the node
// runs. Each finding has the commands, or the changes of the node's configuration, that mend the problem.
//
//	findings, err := doctor.Check(ctx, doctor.Config{Node: cfg})
//
// [Check] changes nothing. It reads the kernel's state, and runs nft, iptables-save and the OCI runtimes to ask them.
// Check contacts only the servers in the configuration, at those addresses and at the addresses that the servers name
// as their own. What Check cannot find out is a finding with the severity [Unchecked]; most checks need root.
//
// Check follows sample packets through the machine's own rules, so Check knows ufw, firewalld, Docker, iptables and
// nftables. Check sees no firewall outside the machine, such as a cloud's, and no eBPF program.
package doctor
