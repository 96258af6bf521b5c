//go:build !linux

package main

import "context"

func measureScrapes(context.Context) (scrapeRound, error) { return scrapeRound{}, errLinux }
