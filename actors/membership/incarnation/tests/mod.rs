mod chance;
mod decisions;
mod layouts;
mod running;
mod runs;
mod world;
