package drivefs_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"strings"
	"time"

	"agentdrive/fuseclient/drivefs"
)

// SERVERS has the addresses of the metadata servers, and TOKEN the output of `agentdrive token create DRIVE`.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	drive, err := drivefs.Dial(ctx, drivefs.Config{
		Servers: strings.Split(os.Getenv("SERVERS"), ","),
		Token:   os.Getenv("TOKEN"),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer drive.Close()

	if err := drive.WriteFile("notes/today.txt", strings.NewReader("hello from Go\n")); err != nil {
		log.Fatal(err)
	}
	text, err := fs.ReadFile(drive, "notes/today.txt")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(string(text))
	// Output: hello from Go
}

// A drive is an fs.FS, so the functions of package io/fs work on it.
func ExampleFS() {
	drive := openDrive()
	defer drive.Close()

	for _, name := range []string{"src/main.go", "src/cart/cart.go", "src/cart/prices.csv"} {
		if err := drive.WriteFile(name, strings.NewReader("")); err != nil {
			log.Fatal(err)
		}
	}
	err := fs.WalkDir(drive, "src", func(name string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(name, ".go") {
			fmt.Println(name)
		}
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// src/cart/cart.go
	// src/main.go
}

// Renaming a directory publishes all its files at once.
func ExampleFS_Rename() {
	drive := openDrive()
	defer drive.Close()

	for _, name := range []string{"staging/report.md", "staging/scores.csv"} {
		if err := drive.WriteFile(name, strings.NewReader("done\n")); err != nil {
			log.Fatal(err)
		}
	}
	if err := drive.Rename("staging", "results/run-1"); err != nil {
		log.Fatal(err)
	}
	fmt.Println(fs.Glob(drive, "results/run-1/*"))
	_, err := drive.Stat("staging")
	fmt.Println("staging is gone:", errors.Is(err, fs.ErrNotExist))
	// Output:
	// [results/run-1/report.md results/run-1/scores.csv] <nil>
	// staging is gone: true
}

// A context ends calls that would otherwise wait for as long as the cluster is down.
func ExampleFS_WithContext() {
	drive := openDrive()
	defer drive.Close()

	ctx, cancel := context.WithCancel(context.Background())
	view := drive.WithContext(ctx)
	fmt.Println("before:", view.MkdirAll("logs"))
	cancel()
	_, err := view.Stat("logs")
	fmt.Println("canceled:", errors.Is(err, context.Canceled))
	// Output:
	// before: <nil>
	// canceled: true
}

func openDrive() *drivefs.FS {
	drive, err := drivefs.Dial(context.Background(), drivefs.Config{
		Servers: strings.Split(os.Getenv("SERVERS"), ","),
		Token:   os.Getenv("TOKEN"),
	})
	if err != nil {
		log.Fatal(err)
	}
	return drive
}
