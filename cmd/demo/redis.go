package main

import (
	"errors"
	"fmt"

	"github.com/alicebob/miniredis/v2"
)

// redisServer is the Redis that the nodes share. It keeps its data while stopped.
type redisServer struct {
	addr   string
	server *miniredis.Miniredis
	up     bool
}

// startRedis starts an empty in-process Redis. Its keys expire in real time, which rate limits need, and which
// miniredis does not do by default.
func startRedis(addr string) (*redisServer, error) {
	s := &redisServer{addr: addr, server: miniredis.NewMiniRedis()}
	s.server.ClockTTL(true)
	return s, s.start()
}

func (r *redisServer) start() error {
	if r.up {
		return errors.New("redis is already running")
	}
	if err := r.server.StartAddr(r.addr); err != nil {
		return fmt.Errorf("cannot start redis on %s: %w", r.addr, err)
	}
	r.up = true
	return nil
}

// stop closes all connections and the port.
func (r *redisServer) stop() error {
	if !r.up {
		return errors.New("redis is already stopped")
	}
	r.server.Close()
	r.up = false
	return nil
}
