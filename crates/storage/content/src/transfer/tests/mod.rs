mod decisions;
mod exchange;
mod faults;
mod network;
mod speed;
