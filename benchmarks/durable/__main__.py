"""Run the durability benchmark."""

from benchmarks.durable.measures import main

if __name__ == "__main__":
    main()
