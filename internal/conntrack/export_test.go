package conntrack

import "syscall"

func (l *Log) SyscallConn() (syscall.RawConn, error) { return l.nl.SyscallConn() }
