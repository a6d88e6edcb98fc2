package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"time"

	"quorate.invalid/quorate"
)

// waitWhile blocks for as long as the command `callbacks` has selected this mode.
func (d *driver) waitWhile(mode string) {
	for d.mode.Load() == mode {
		time.Sleep(pollInterval)
	}
}

func (d *driver) takeTurn(path string) {
	lock, err := d.client.Lock(context.Background(), path)
	if err != nil {
		log.Print("queue: ", err)
		return
	}
	defer lock.Close()
	ended := make(chan struct{})
	close(ended)
	d.track(path, lock.Token(), lock, ended)
}

func (d *driver) lead(path string) {
	err := d.client.Lead(context.Background(), path, nil, func(ctx context.Context, lock *quorate.Lock) error {
		d.track(path, lock.Token(), lock, ctx.Done())
		d.waitWhile("hang")
		return nil
	})
	log.Print("lead: ", err)
}

func (d *driver) mirror(path string, cache *quorate.Cache) {
	for range cache.Changes(context.Background()) {
		words := []any{"mirrored", path}
		for _, node := range cache.Snapshot() {
			words = append(words, strings.TrimSpace(string(node.Data)))
		}
		fmt.Println(words...)
		d.waitWhile("block")
	}
}

func (d *driver) followConfig(name string) {
	for value, err := range d.client.WatchConfigValue(context.Background(), name) {
		if err != nil {
			log.Print("config: ", err)
			return
		}
		fmt.Println("saw", string(value.Data))
		d.waitWhile("block")
	}
}

func (d *driver) write(path string, timeout time.Duration) {
	writing, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, err := d.client.Create(writing, path, nil)
	if err == nil {
		fmt.Println("wrote", path, "OK unread")
		return
	}
	reading, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	found := "unread"
	if _, err := d.client.Get(reading, path); err == nil {
		found = "present"
	} else if errors.Is(err, quorate.ErrNoNode) {
		found = "absent"
	}
	fmt.Println("wrote", path, kindOf(err), found)
}

func (d *driver) receive(ctx context.Context, path, done string) error {
	job, err := d.client.Queue(path).Receive(ctx)
	if err != nil {
		log.Print("receive: ", err)
		return nil
	}
	d.track(path+"/"+string(job.Data()), uint64(job.Attempt()), job, either(ctx, job.Context()))
	result := quorate.OpCreate(fmt.Sprintf("%s/%s-%d", done, job.Data(), job.Attempt()), nil)
	if _, err := d.client.Txn(job.Context(), quorate.OpAck(job), result); err != nil {
		log.Print("ack: ", err)
	}
	return job.Release()
}

func (d *driver) revise(name string) {
	ctx := context.Background()
	_, first := d.client.SetConfigValueIf(ctx, name, []byte("a"), 0)
	_, second := d.client.SetConfigValueIf(ctx, name, []byte("b"), 1)
	_, third := d.client.RollBackConfigValue(ctx, name, 1)
	history, err := d.client.ConfigHistory(ctx, name)
	if err = errors.Join(first, second, third, err, d.client.DeleteConfigValue(ctx, name)); err != nil {
		log.Print("revise: ", err)
		return
	}
	var values []string
	for _, revision := range history {
		values = append(values, string(revision.Data))
	}
	fmt.Println("saw", strings.Join(values, ","))
}
