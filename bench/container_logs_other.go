//go:build !linux

package main

import "context"

func measureLogs(context.Context) (logRound, error) { return logRound{}, errLinux }
