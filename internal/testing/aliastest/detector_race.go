//go:build race

package aliastest

const detectsRaces = true
