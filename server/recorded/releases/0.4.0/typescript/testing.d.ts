import { Client } from "./client.js";
import type { ClientOptions } from "./types.js";
export interface DevStoreOptions {
    regions?: 1 | 3;
    binary?: string;
    port?: number;
}
export declare class DevStore {
    readonly endpoints: Record<string, string[]>;
    private constructor();
    static start(options?: DevStoreOptions): Promise<DevStore>;
    close(): Promise<void>;
    client(region?: string, options?: ClientOptions): Client;
    cut(region: string): Promise<void>;
    heal(): Promise<void>;
    kill(region: string): Promise<void>;
    restart(region: string): Promise<void>;
    seal(region: string): Promise<void>;
}
