package state_test

var routeSamples = kindSamples{}
